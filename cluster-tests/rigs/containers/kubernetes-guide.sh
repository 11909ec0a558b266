# shellcheck disable=SC2154 # kubernetes-checks.sh sets the variables
# The scenario `guide` of kubernetes-checks.sh, which runs every block of guide/kubernetes.md in the page's order. It changes only
# the address of the bucket, and what needs several machines.

# Prints the guide's kms.yaml, with the address of `start_backup_store`.
guide_values() { commands "$guide" '2. Start the nodes' yaml | sed "s|https://s3.example.org:9000|http://$address:9100|"; }

# Starts an object store outside Kubernetes, with the guide's bucket and alias. The guide's placeholders are its credentials.
start_backup_store() {
    MINIO_ROOT_USER=ACCESS_KEY MINIO_ROOT_PASSWORD=SECRET_KEY MINIO_UPDATE=off MINIO_BROWSER=off CI=1 \
        daemon minio server --address "$address:9100" "$(mktemp -d)"
    backup_store_pid=$!
    export MC_HOST_offsite=http://ACCESS_KEY:SECRET_KEY@$address:9100
    retry 120 mc mb offsite/backups
}
stop_backup_store() { kill "$backup_store_pid"; }

# Starts a MinIO without a key server, with two buckets and an object.
start_unencrypted_store() {
    prepare_stores minio
    apply_objects minio statefulset <<<'{}'
    kubectl -n minio rollout status --timeout 5m statefulset/minio >/dev/null
    MC_HOST_store=http://admin:test-password@$(kubectl -n minio get service minio -o jsonpath='{.spec.clusterIP}'):9000
    export MC_HOST_store
    retry 180 mc mb --ignore-existing store/bucket store/no-rule
    echo old | mc pipe store/bucket/old >/dev/null
    mkdir -p written/minio/{bucket,no-rule}
}

connect_as_in_guide() {
    local code
    code=$(commands "$guide" "3. Save the cluster's ID" sh 2)
    eval "$(grep '^export' <<<"$code")"
    forward_port
}

# Runs a block with `kes diagnose --store`, which must print what the guide says.
diagnose_as_in_guide() { # TITLE NUMBER
    follow_guide "$@" | tee diagnosis
    grep -qF "$(commands "$guide" '7. Check the result' text)" diagnosis
    grep -q '^No problems found' diagnosis
}

scenario_guide() {
    prepare_release
    unset KES_API_KEY KES_CA_FILE
    start_backup_store
    start_unencrypted_store
    local title="3. Save the cluster's ID" pods

    step "the nodes, and the cluster's ID"
    guide_values | sed '/^separateMachines/d' >kms.yaml
    follow_guide '2. Start the nodes' 1 >/dev/null
    connect_as_in_guide
    prints healthy follow_guide "$title" 2
    id=$(kes cluster status --json | jq -r .cluster_id)
    prints "$id" kes cluster status
    sed -i "s/# id: \"CLUSTER_ID\"/id: \"$id\"/" kms.yaml
    pods=$(k get statefulset keswick -o jsonpath='{.spec.template}')
    follow_guide "$title" 3 >/dev/null
    prints_exactly "$pods" k get statefulset keswick -o jsonpath='{.spec.template}'

    step "the key, the grant and the backup"
    follow_guide '4. Create the key and grant access' 1 >/dev/null
    retry 180 mentions "$(grep -oP 'says `\Kkeys without[^`]+' "$guide")" follow_guide '5. Check the backup' 1
    prints "kes-$id-.*\.snapshot" mc ls offsite/backups/kes/
    cp -a . /data/safe-place

    step "MinIO"
    follow_guide '6. Connect MinIO' 1 >/dev/null
    merged "$(commands "$guide" '6. Connect MinIO' yaml)" | apply_objects minio statefulset
    until_serving minio
    follow_guide '6. Connect MinIO' 2 >/dev/null
    until_serving minio
    diagnose_as_in_guide '7. Check the result' 1
    prints minio-default mc encrypt info store/bucket
    retry 120 prints '^No problems found' kes overview --store store
    mc encrypt clear store/no-rule >/dev/null
    upload minio/bucket
    check_stores minio
    mc encrypt set sse-kms minio-default store/no-rule >/dev/null

    step "the upgrade"
    sed -i 's/^image:/&\n  tag: next/' kms.yaml
    follow_guide Upgrade 1 >/dev/null
    prints ':next$' k get pod keswick-0 -o jsonpath='{.spec.containers[0].image}'
    check_stores minio

    step "the namespace is lost, and restored from the saved directory and the bucket"
    kubectl delete namespace kms >/dev/null
    cp -a written /data/safe-place
    cd /data/safe-place || exit
    follow_guide Restore 1 >/dev/null
    follow_guide '1. Create the Secrets' 2 >/dev/null
    bash -euc "$(commands "$guide" '2. Start the nodes' | grep '^helm install')" >/dev/null
    follow_guide Restore 2 >/dev/null
    connect_as_in_guide
    retry 120 follow_guide Restore 3
    follow_guide Restore 4
    bash -euc "$(commands "$guide" Restore sh 5 | sed 's/--replicas=4/--replicas=1/')" >/dev/null
    until_serving minio
    diagnose_as_in_guide Restore 6
    check_stores minio
    prints_exactly old mc cat store/bucket/old

    kill "$forward_pid"
    stop_backup_store
    kubectl delete namespace minio >/dev/null
}
