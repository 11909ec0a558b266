# shellcheck disable=SC2154 # kubernetes-checks.sh sets the variables
# The scenarios `minio`, `losses` and `ways-back` of kubernetes-checks.sh, which follow the manual with three stores:
# a tenant, a plain pod, and the pod of MinIO's chart. Each has a `restricted` namespace and an alias of `mc` with its name.
# kubernetes-minio.jq stands in for the Operator and for MinIO's chart, and a Keswick server for KES.
minio_manual=$PWD/src/docs/deploy/minio-kubernetes.md
static_key_manual=$PWD/src/docs/deploy/from-static-key.md
minio_objects=$PWD/cluster-tests/rigs/containers/kubernetes-minio.jq
stores=(tenant plain chart)
# The number in the names of the Secrets.
generation=1

# Copies commands or settings of the manual, with the names of a store.
with_names_of() { sed -E "s/(access|env)-1/\1-$generation/; s/minio-/$1-/g; s/(grant|-n) minio/\1 $1/"; } # STORE
block_for() { commands "$minio_manual" "${@:2}" | with_names_of "$1"; }                                   # STORE TITLE [LANGUAGE [NUMBER]]
# Prints a block of the guide's step that connects MinIO.
guide_block_for() { commands "$guide" '6. Connect MinIO' "$2" "$3" | with_names_of "$1"; } # STORE LANGUAGE NUMBER
follow_for() { bash -euo pipefail -c "$(block_for "$1" "$2" sh "${3:-0}" || echo false)" >>/logs/manual.log; } # STORE TITLE [NUMBER]

# Applies the objects that kubernetes-minio.jq builds from the standard input.
apply_objects() { jq --arg store "$1" --arg kind "$2" -f "$minio_objects" | kubectl -n "$1" apply -f - >/dev/null; } # STORE KIND

# Creates the namespaces of the stores, in the working directory of `prepare_release`.
prepare_stores() { # STORE...
    local store
    generation=1
    touch failed
    for store; do
        kubectl create namespace "$store" >/dev/null
        kubectl label namespace "$store" pod-security.kubernetes.io/enforce=restricted >/dev/null
    done
}

workload_of() { if [[ $1 == @(tenant|minio) ]]; then echo statefulset/minio; else echo deployment/minio; fi; } # STORE
disk_of() { echo "/data/volumes/$(kubectl -n "$1" get pvc disk-minio-0 -o jsonpath='{.spec.volumeName}')"; } # STORE

until_serving() { # STORE
    kubectl -n "$1" rollout status --timeout 5m "$(workload_of "$1")" >/dev/null
    export "MC_HOST_$1=http://admin:test-password@$(kubectl -n "$1" get service minio -o jsonpath='{.spec.clusterIP}'):9000"
    retry 180 timeout 20 mc admin kms key status "$1"
}

restart_pods() { # STORE
    local code
    code=$(guide_block_for "$1" sh 2 | grep 'delete pod')
    [ "$1" != tenant ] || code=${code/app=minio/v1.min.io\/tenant=store}
    bash -c "$code" >>/logs/manual.log
}

# Does what the Operator does after a change of the tenant.
reconcile_tenant() {
    local tenant variables
    tenant=$(kubectl -n tenant get tenant store -o json)
    variables=$(kubectl -n tenant get secret "$(jq -r .spec.configuration.name <<<"$tenant")" --ignore-not-found -o json)
    jq --argjson secret "${variables:-null}" '.spec + {$secret}' <<<"$tenant" | apply_objects tenant tenant
}

switch_store() { # STORE
    local secrets
    secrets=$(guide_block_for "$1" sh 1)
    # Only a plain pod takes its variables from the guide's second Secret.
    [ "$1" = plain ] || secrets=$(head -n 1 <<<"$secrets")
    bash -euc "$secrets" >>/logs/manual.log
    case $1 in
    tenant)
        follow_for tenant 'A tenant'
        kubectl -n tenant patch tenant store --type merge -p "$(block_for tenant 'A tenant' yaml)" >/dev/null
        reconcile_tenant
        ;;
    plain) merged "$(guide_block_for plain yaml 1)" | apply_objects plain plain ;;
    chart) merged "$(block_for chart "MinIO's chart" yaml)" | apply_objects chart chart ;;
    esac
    restart_pods "$1"
    until_serving "$1"
}

# Follows the last step of "Go back", and checks that the store works without a sidecar.
go_back() { # STORE
    if [ "$1" = tenant ]; then
        follow_for tenant 'Go back'
        reconcile_tenant
    else
        apply_objects "$1" "$1" <"$1.json"
    fi
    restart_pods "$1"
    until_serving "$1"
    prints_exactly minio kubectl -n "$1" get pod -l app=minio -o jsonpath="{.items[*].spec['initContainers','containers'][*].name}"
    check_stores "$1"
}

# Uploads an object, and keeps a copy of it if the upload is acknowledged.
upload() { # STORE/BUCKET
    local name=$1/$EPOCHREALTIME
    echo "readable text $name" | timeout 20 mc pipe "$name" &>>/logs/uploads.log && echo "readable text $name" >"written/$name"
}

# Creates a bucket with a rule and an object.
create_bucket() { # STORE
    mc mb "$1/bucket" >/dev/null
    mc encrypt set sse-kms "$(mc admin kms key status --json "$1" | jq -er .keyId)" "$1/bucket" >>/logs/manual.log
    mkdir -p "written/$1"/{bucket,no-rule}
    upload "$1/bucket"
}

# Creates a bucket with a rule and one without, and uploads to both until the scenario ends.
start_uploads() { # STORE
    create_bucket "$1"
    mc mb "$1/no-rule" >/dev/null
    while sleep 2 && [ ! -e stop ]; do
        for bucket in bucket no-rule; do upload "$1/$bucket" || echo "$1" >>failed; done
    done &
}

# Checks that each store accepts uploads, has no plain text on its disk, and returns all acknowledged objects.
check_stores() { # STORE...
    local store files file copy disk
    for store; do
        retry 120 upload "$store/no-rule"
        mapfile -t files < <(find "written/$store" -type f -size +0 -printf '%P\n')
        copy=$(mktemp -d)
        mc mirror --quiet "$store" "$copy" >/dev/null
        for file in "${files[@]}"; do cmp "written/$store/$file" "$copy/$file"; done
        disk=$(disk_of "$store")
        [ -d "$disk/no-rule" ]
        prints_exactly '' grep -rls 'readable text' "$disk"
        echo "$store: ${#files[@]} objects, $(grep -cx "$store" failed || true) failed uploads so far"
    done
}

# Prints the chart's settings for the keystore of `start_vault`.
keystore_settings() {
    cat <<END
config:
  keystore:
    vault:
      endpoint: https://$address:8200
      prefix: my-minio
      approle: { id: "\${VAULT_ROLE_ID}", secret: "\${VAULT_SECRET_ID}" }
      tls: { ca: /vault/ca.crt }
env:
  - { name: VAULT_ROLE_ID, valueFrom: { secretKeyRef: { name: vault, key: role-id } } }
  - { name: VAULT_SECRET_ID, valueFrom: { secretKeyRef: { name: vault, key: secret-id } } }
volumeMounts: [{ name: vault, mountPath: /vault }]
pod:
  volumes: [{ name: vault, secret: { secretName: vault } }]
END
}

# Starts OpenBao, and writes the files for the Secret `vault` to the directory of that name.
start_vault() {
    mkdir vault
    kes identity new --key vault.key --cert vault/ca.crt --ip "$address"
    jq -n --arg address "$address:8200" '{listener: {tcp: {$address, tls_cert_file: "vault/ca.crt", tls_key_file: "vault.key"}}}' >vault.json
    daemon bao server -dev -dev-root-token-id root -dev-listen-address 127.0.0.1:8210 -config vault.json
    vault_pid=$!
    export BAO_ADDR=https://$address:8200 BAO_TOKEN=root BAO_CACERT=$PWD/vault/ca.crt
    retry 120 bao secrets enable -version=1 kv
    bao auth enable approle
    bao policy write kes - <<<'path "kv/*" { capabilities = ["create", "read", "delete", "list"] }'
    bao write auth/approle/role/kes policies=kes
    bao read -field role_id auth/approle/role/kes/role-id >vault/role-id
    bao write -f -field secret_id auth/approle/role/kes/secret-id >vault/secret-id
}

# Creates a tenant with a specification in YAML, and with a line of config.env.
create_tenant() { # SPECIFICATION LINE
    printf '%s\n' "$2" 'export MINIO_ROOT_USER="admin"' 'export MINIO_ROOT_PASSWORD="test-password"' |
        kubectl -n tenant create secret generic original --from-file config.env=/dev/stdin
    apply_objects tenant definition <<<null
    merged "$1" '{apiVersion: minio.min.io/v2, kind: Tenant, metadata: {name: store}, spec: {configuration: {name: original}}}' >tenant.json
    retry 60 kubectl -n tenant create -f tenant.json
    reconcile_tenant
}

# Creates a tenant whose `spec.kes` has our image.
create_tenant_with_kes() { # SETTINGS
    mkdir kes
    kes identity new --key kes/server.key --cert kes/server.crt --dns kes.tenant.svc
    kes identity new --key kes/client.key --cert kes/client.crt
    cp vault/ca.crt kes
    merged "$1" | jq --arg client "$(kes identity of kes/client.crt)" --rawfile id vault/role-id --rawfile secret vault/secret-id '
        .config * {address: ":7373", admin: {identity: "disabled"}, tls: {key: "/tmp/kes/server.key", cert: "/tmp/kes/server.crt"},
            policy: {minio: {allow: ["/v1/key/*", "/v1/status", "/v1/api"], identities: [$client]}},
            keystore: {vault: {approle: {$id, $secret}, tls: {ca: "/tmp/kes/ca.crt"}}}}' >kes/server-config.yaml
    kubectl -n tenant create secret generic kes --from-file kes
    create_tenant 'spec: {kes: {image: "registry.example.org/keswick:next"}}' 'export MINIO_KMS_AUTO_ENCRYPTION="on"'
}

# Creates a store that encrypts with a static key. Except for a tenant, its specification is saved in STORE.json.
create_store_with_static_key() { # STORE NAME:KEY
    local variables="{name: MINIO_KMS_SECRET_KEY, value: '$2'}, {name: MINIO_KMS_AUTO_ENCRYPTION, value: 'on'}"
    case $1 in
    tenant) create_tenant "spec: {env: [{name: MINIO_KMS_AUTO_ENCRYPTION, value: 'on'}]}" "export MINIO_KMS_SECRET_KEY=$2" ;;
    plain) merged "containers: [{env: [$variables]}]" | tee plain.json | apply_objects plain plain ;;
    chart) merged "environment: {MINIO_KMS_SECRET_KEY: '$2', MINIO_KMS_AUTO_ENCRYPTION: 'on'}" | tee chart.json | apply_objects chart chart ;;
    esac
}

forward_port() {
    local command
    [ -z "${forward_pid:-}" ] || { kill "$forward_pid" && wait "$forward_pid"; } 2>/dev/null || true
    retry 180 k exec keswick-0 -c kes -- /kes status --check live --insecure
    read -ra command < <(commands "$guide" "3. Save the cluster's ID" sh 1)
    daemon "${command[@]}"
    forward_pid=$!
    export KES_SERVER=https://localhost:7373
    retry 60 kes status --check live
}

# Waits for a restart of the nodes, which ends the port forwarding.
until_restarted() {
    KES_SERVER=https://keswick.kms.svc:7373 check_cluster 3
    forward_port
}

scale_store() { # STORE REPLICAS
    kubectl -n "$1" scale "$(workload_of "$1")" --replicas "$2" >/dev/null
    [ "$2" != 0 ] || retry 180 prints_exactly '' kubectl -n "$1" get pod -l app=minio -o name
}

scale_stores() { # REPLICAS
    local store
    for store in "${stores[@]}"; do scale_store "$store" "$1"; done
}

# Restarts the stores, and checks that they exit instead of serving.
check_that_stores_exit() {
    scale_stores 0
    scale_stores 1
    exited() {
        kubectl get pod --all-namespaces -l app=minio -o json |
            jq '[.items[].status | select(any(.containerStatuses[]?, .initContainerStatuses[]?; .restartCount > 0))] | length'
    }
    retry 240 prints_exactly ${#stores[@]} exited
}

scenario_minio() {
    prepare_release
    local store keystore audit failures next='image: {tag: next}'
    keystore=$(keystore_settings)
    audit='config: {audit: {file: {path: /var/log/kes/audit.jsonl}}}'
    prepare_stores "${stores[@]}"

    step "a tenant keeps its keystore"
    start_vault >/dev/null
    create_tenant_with_kes "$keystore" >/dev/null
    until_serving tenant
    start_uploads tenant

    step "the cluster starts in front of that keystore, and the stores switch to it"
    k create secret generic vault --from-file vault >/dev/null
    install_release 3 "$keystore" "$audit"
    forward_port
    prints my-tenant-key kes key ls
    kes access grant my-app --keys 'my-app-*' --endpoints=https://keswick-{0,1,2}.keswick-nodes.kms.svc:7373 >/dev/null
    for store in "${stores[@]}"; do
        [ "$store" = tenant ] || kes key create "my-$store-key"
        follow_for "$store" 'MinIO encrypts already'
        switch_store "$store"
        [ "$store" = tenant ] || start_uploads "$store"
    done
    check_stores "${stores[@]}"

    step "the keys move into the cluster"
    kubectl -n tenant scale deployment/kes --replicas 0 >/dev/null
    upgrade "$keystore" "$audit" 'config: {cluster: {migrate: true}}'
    until_restarted
    failures=$(wc -l <failed)
    follow_for tenant 'Move the keys into the cluster' 1
    retry 180 mentions complete kes cluster status
    follow_for tenant 'Move the keys into the cluster' 2

    step "an upgrade without the keystore, rendered as by Argo CD, fails no upload"
    helm get manifest keswick -n kms | k apply set-last-applied --create-annotation -f - >/dev/null
    configure "$next" "$audit"
    helm template keswick scripts/helm/keswick -n kms -f kms.yaml --kube-version 1.34 --no-hooks >rendered.yaml
    k apply -f rendered.yaml &>/dev/null
    until_restarted
    kill "$vault_pid"
    for store in "${stores[@]}"; do kes access grant "$store" >>/logs/manual.log; done
    check_stores "${stores[@]}"
    [ "$(wc -l <failed)" = "$failures" ]
    mentions 'create +my-plain-key' kes audit search --key my-plain-key "$(volume_of data-keswick-0)/audit" \
        "$(volume_of data-keswick-1)/audit" "$(volume_of data-keswick-2)/audit"
    retry 300 mentions 'without_verified_backup": *0' kes cluster snapshot ls --json

    step "the API keys are replaced after the last snapshot"
    generation=2
    for store in "${stores[@]}"; do
        follow_for "$store" 'Replace the API key' 1
        switch_store "$store"
        follow_for "$store" 'Replace the API key' 2
    done
    check_stores "${stores[@]}"

    step "all data volumes are lost, and the stores restart"
    k delete statefulset keswick >/dev/null
    k delete pvc data-keswick-{0,1,2} >/dev/null
    k apply -f rendered.yaml >/dev/null
    retry 180 mentions 'shows that there is a' k logs keswick-0
    check_that_stores_exit

    step "the restore from the snapshot volumes"
    scale_stores 0
    follow 'Copy the snapshots' 1
    forward_port
    retry 120 follow_guide Restore 3
    check_that_stores_exit
    scale_stores 0
    follow_guide Restore 4
    for store in "${stores[@]}"; do kes access grant "$store" --reuse >>/logs/manual.log; done
    scale_stores 1
    for store in "${stores[@]}"; do until_serving "$store"; done
    check_cluster 3
    check_stores "${stores[@]}"

    touch stop
    kill "$forward_pid"
    kubectl delete namespace "${stores[@]}" >/dev/null
}

# Returns whether MinIO's pod has failed to start: a Secret is missing, MinIO has exited twice, or Kubernetes holds MinIO
# back because the sidecar has exited twice.
has_failed_to_start() { # STORE
    local pod
    pod=$(kubectl -n "$1" get pod -l app=minio -o json | jq -e '.items[0]') || return
    jq -e 'def exited_twice: .restartCount > 0 and (.state.running | not);
        .status | any(.initContainerStatuses[]?; exited_twice) as $has_no_sidecar | .containerStatuses[]? | select(.name == "minio") |
        exited_twice or ($has_no_sidecar and (.state.running | not)) or .state.waiting.reason == "CreateContainerConfigError"' <<<"$pod" ||
        kubectl -n "$1" get event --field-selector "involvedObject.uid=$(jq -r .metadata.uid <<<"$pod")" | grep 'FailedMount.*secret .* not found'
}

# Restarts a store with a changed Secret, or without that Secret if the jq filter is `empty`. MinIO must not start, or it
# must read its objects and encrypt. Then puts the Secret back, and leaves the store stopped.
restart_after_loss() { # STORE SECRET FILTER stops|works
    local store=$1 saved changed health
    saved=$(kubectl -n "$store" get secret "$2" -o json | jq '{apiVersion, kind, metadata: {name: .metadata.name}, data}')
    changed=$(jq "$3" <<<"$saved")
    kubectl -n "$store" delete secret "$2" >/dev/null
    [ -z "$changed" ] || kubectl -n "$store" create -f - <<<"$changed" >/dev/null
    [ "$store" != tenant ] || reconcile_tenant
    scale_store "$store" 1

    health=http://$(kubectl -n "$store" get service minio -o jsonpath='{.spec.clusterIP}'):9000/minio/health/cluster
    is_serving() { curl --silent --fail --max-time 2 "$health"; }
    is_decided() { is_serving || has_failed_to_start "$store"; }
    if [ "$4" = works ]; then
        until_serving "$store"
        check_stores "$store" >/dev/null
    else
        retry 180 is_decided
        ! is_serving || fail "$store: MinIO runs although $2 is changed with: $3"
    fi
    echo "$store: MinIO $4 if $2 is changed with: $3"

    scale_store "$store" 0
    kubectl -n "$store" delete secret "$2" --ignore-not-found >/dev/null
    kubectl -n "$store" create -f - <<<"$saved" >/dev/null
}

# Removes each Secret of the page in turn, then all its entries, and then each entry.
lose_each_secret() { # STORE
    local secret secrets entry entries expected
    secrets=$(kubectl -n "$1" get secret -o name | grep -o "$1-.*")
    scale_store "$1" 0
    for secret in $secrets; do
        restart_after_loss "$1" "$secret" empty stops
        restart_after_loss "$1" "$secret" 'del(.data)' stops
        entries=$(kubectl -n "$1" get secret "$secret" -o json | jq -r '.data | keys[]')
        for entry in $entries; do
            case $1/$entry in
            chart/service.env) expected=stops ;;
            */.gitignore | */apikey | */env | */service.env | */tenant.env | */KES_SERVICE_* | */MINIO_KMS_KES_ENDPOINT) expected=works ;;
            *) expected=stops ;;
            esac
            restart_after_loss "$1" "$secret" "del(.data[\"$entry\"])" "$expected"
        done
    done
}

scenario_losses() {
    prepare_release
    prepare_stores "${stores[@]}"
    local store job jobs=()
    local -A static_keys

    step "the stores switch from static keys, in restricted namespaces"
    for store in "${stores[@]}"; do
        static_keys[$store]=my-$store-key:$(head -c 32 /dev/urandom | base64)
        create_store_with_static_key "$store" "${static_keys[$store]}" >/dev/null
    done
    install_release 1
    for store in "${stores[@]}"; do
        until_serving "$store"
        create_bucket "$store"
        MINIO_KMS_SECRET_KEY=${static_keys[$store]} paste_into bash "$(commands "$static_key_manual" 'Import the key')" >/dev/null
        follow_for "$store" 'MinIO encrypts already'
        switch_store "$store"
        kes access grant "$store" >>/logs/manual.log
        prints 'uses the key server at https://127.0.0.1:7370' kes diagnose --store "$store"
        mc mb "$store/no-rule" >/dev/null
    done
    check_stores "${stores[@]}"

    step "the Operator's chart overwrites the tenant's Secret with a root login"
    scale_store tenant 0
    restart_after_loss tenant tenant-env-1 '.data["config.env"] |= (@base64d | gsub(".*MINIO_KMS_.*"; "") | @base64)' stops

    step "each Secret and each of its entries is lost"
    for store in "${stores[@]}"; do
        lose_each_secret "$store" &
        jobs+=($!)
    done
    for job in "${jobs[@]}"; do wait "$job"; done

    step "the stores go back to their static keys"
    reconcile_tenant
    scale_stores 1
    for store in "${stores[@]}"; do
        until_serving "$store"
        check_stores "$store"
        go_back "$store"
    done
    kubectl delete namespace "${stores[@]}" >/dev/null
}

scenario_ways_back() {
    prepare_release
    prepare_stores tenant
    local keystore migrate='config: {cluster: {migrate: true}}' title='Move the keys into the cluster'
    keystore=$(keystore_settings)
    start_vault >/dev/null
    create_tenant_with_kes "$keystore" >/dev/null
    k create secret generic vault --from-file vault >/dev/null
    install_release 1 "$keystore"
    until_serving tenant
    create_bucket tenant
    mc mb tenant/no-rule >/dev/null
    check_stores tenant

    # The sidecar finds the restarted node only after DNS has its new address.
    upgrade_node() {
        upgrade 'replicas: 1' "$@"
        check_cluster 1
        check_stores tenant
    }
    switch_again() {
        generation=$((generation + 1))
        switch_store tenant
        check_stores tenant
    }
    begin_move() {
        switch_again
        kubectl -n tenant scale deployment/kes --replicas 0 >/dev/null
        upgrade_node "$keystore" "$migrate"
        follow_for tenant "$title" 1
        retry 180 mentions complete kes cluster status
    }
    # Creates a bucket with a key that KES has never seen.
    use_new_key() { # NAME
        kes key create "tenant-$1"
        mc mb "tenant/$1" >/dev/null
        mc encrypt set sse-kms "tenant-$1" "tenant/$1" >/dev/null
        mkdir "written/tenant/$1"
        upload "tenant/$1"
    }
    migrate_back() {
        kes cluster migrate to-keystore >/dev/null
        retry 180 mentions complete kes cluster status
        kes cluster migrate cut-over >/dev/null
        mv moved-keys.txt "moved-keys-$generation.txt"
    }
    return_to_kes() {
        upgrade_node "$keystore"
        kubectl -n tenant scale deployment/kes --replicas 1 >/dev/null
        go_back tenant
    }

    # An earlier release of Keswick stands for the former image.
    step "back to the former image"
    kubectl -n tenant patch tenant store --type merge -p 'spec: {kes: {image: "registry.example.org/keswick:released"}}' >/dev/null
    reconcile_tenant
    kubectl -n tenant rollout status --timeout 5m deployment/kes >/dev/null
    check_stores tenant

    step "back before the move"
    follow_for tenant 'MinIO encrypts already'
    switch_again
    use_new_key before
    go_back tenant

    step "back before the cut-over"
    begin_move
    use_new_key during
    kes cluster migrate roll-back >/dev/null
    return_to_kes

    step "back after the cut-over"
    begin_move
    follow_for tenant "$title" 2
    use_new_key after
    migrate_back
    return_to_kes

    step "back after the default key is protected"
    begin_move
    follow_for tenant "$title" 2
    upgrade_node
    kes access grant tenant >>/logs/manual.log
    use_new_key protected
    eval "$(grep -o 'kes key edit [^`]*' "$minio_manual" | sed s/minio-/tenant-/)" >/dev/null
    upgrade_node "$keystore" "$migrate"
    migrate_back
    return_to_kes

    kill "$vault_pid"
    kubectl delete namespace tenant >/dev/null
}
