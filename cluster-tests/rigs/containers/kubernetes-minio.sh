# shellcheck disable=SC2154 # kubernetes-checks.sh sets the variables
# The scenario `minio` of kubernetes-checks.sh, which follows "MinIO on Kubernetes" with three stores: a tenant that comes
# from KES and OpenBao, a plain pod, and the pod of MinIO's chart. Each has a namespace and an alias of `mc` with its name.
minio_manual=$PWD/src/docs/deploy/minio-kubernetes.md
production_manual=$PWD/src/docs/deploy/minio.md
minio_objects=$PWD/cluster-tests/rigs/containers/kubernetes-minio.jq
stores=(tenant plain chart)
# The number in the names of the Secrets.
generation=1

# Prints a block of the page, with the names of a store.
block_for() { # STORE TITLE [LANGUAGE [NUMBER]]
    commands "$minio_manual" "${@:2}" |
        sed -E "s/(access|env)-1/\1-$generation/; s/minio-/$1-/g; s/(grant|-n) minio/\1 $1/; /^mc /s/store/$1/"
}
follow_for() { bash -euo pipefail -c "$(block_for "$1" "$2" sh "${3:-0}" || echo false)" >>/logs/manual.log; } # STORE TITLE [NUMBER]

# Applies the objects that kubernetes-minio.jq builds from the standard input.
apply_objects() { jq --arg store "$1" --arg kind "$2" -f "$minio_objects" | kubectl -n "$1" apply -f - >/dev/null; } # STORE KIND

until_serving() { # STORE
    kubectl -n "$1" rollout status --timeout 5m deployment/minio >/dev/null
    export "MC_HOST_$1=http://admin:test-password@$(kubectl -n "$1" get service minio -o jsonpath='{.spec.clusterIP}'):9000"
    retry 180 timeout 20 mc admin kms key status "$1"
}

# Does what the Operator does after a change of the tenant.
reconcile_tenant() {
    local tenant variables
    tenant=$(kubectl -n tenant get tenant store -o json)
    variables=$(kubectl -n tenant get secret "$(jq -r .spec.configuration.name <<<"$tenant")" -o json)
    jq --argjson secret "$variables" '.spec + {$secret}' <<<"$tenant" | apply_objects tenant tenant
}

switch_store() { # STORE
    follow_for "$1" '3. Switch MinIO'
    case $1 in
    tenant)
        follow_for tenant 'A tenant'
        kubectl -n tenant patch tenant store --type merge -p "$(block_for tenant 'A tenant' yaml)" >/dev/null
        reconcile_tenant
        ;;
    plain)
        follow_for plain 'A plain pod'
        merged "$(block_for plain 'A plain pod' yaml)" | apply_objects plain plain
        ;;
    chart) merged "$(block_for chart "MinIO's chart" yaml)" | apply_objects chart chart ;;
    esac
    until_serving "$1"
}

# Uploads an object, and keeps a copy of it if the upload is acknowledged.
upload() { # STORE/BUCKET
    local name=$1/$EPOCHREALTIME
    echo "readable text $name" | timeout 20 mc pipe "$name" &>>/logs/uploads.log && echo "readable text $name" >"written/$name"
}

# Creates a bucket with a rule and one without, and uploads to both until the scenario ends.
start_uploads() { # STORE
    mc mb "$1/bucket" >/dev/null
    follow_for "$1" '4. Give each bucket an encryption rule'
    paste_into bash "$(commands "$production_manual" '4. Give each bucket an encryption rule' sh 1 | sed "s/store/$1/g")" >>/logs/manual.log
    mc mb "$1/no-rule" >/dev/null
    mkdir -p "written/$1"/{bucket,no-rule}
    upload "$1/bucket"
    while sleep 2 && [ ! -e stop ]; do
        for bucket in bucket no-rule; do upload "$1/$bucket" || echo "$1" >>failed; done
    done &
}

# Checks that each store accepts uploads, has no plain text on its disk, and returns all acknowledged objects.
check_stores() { # STORE...
    local store files file copy
    for store; do
        retry 120 upload "$store/no-rule"
        mapfile -t files < <(find "written/$store" -type f -size +0 -printf '%P\n')
        copy=$(mktemp -d)
        mc mirror --quiet "$store" "$copy" >/dev/null
        for file in "${files[@]}"; do cmp "written/$store/$file" "$copy/$file"; done
        [ -d "/data/minio/$store/no-rule" ]
        prints_exactly '' grep -rls 'readable text' "/data/minio/$store"
        echo "$store: ${#files[@]} objects, $(grep -cx "$store" failed || true) failed uploads so far"
    done
}

# Starts OpenBao, and writes the files of the manual's Secret `vault` to the directory of that name.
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

# Creates a tenant whose `spec.kes` has our image. Its specification is saved in tenant.json.
create_tenant() { # SETTINGS
    mkdir kes
    kes identity new --key kes/server.key --cert kes/server.crt --dns kes.tenant.svc
    kes identity new --key kes/client.key --cert kes/client.crt
    cp vault/ca.crt kes
    merged "$1" | jq --arg client "$(kes identity of kes/client.crt)" --rawfile id vault/role-id --rawfile secret vault/secret-id '
        .config * {address: ":7373", admin: {identity: "disabled"}, tls: {key: "/tmp/kes/server.key", cert: "/tmp/kes/server.crt"},
            policy: {minio: {allow: ["/v1/key/*", "/v1/status", "/v1/api"], identities: [$client]}},
            keystore: {vault: {approle: {$id, $secret}, tls: {ca: "/tmp/kes/ca.crt"}}}}' >kes/server-config.yaml
    kubectl -n tenant create secret generic kes --from-file kes
    kubectl -n tenant create secret generic original --from-literal config.env='export MINIO_KMS_AUTO_ENCRYPTION="on"
export MINIO_ROOT_USER="admin"
export MINIO_ROOT_PASSWORD="test-password"'

    apply_objects tenant definition <<<null
    merged "$(block_for tenant 'A tenant keeps its keystore' yaml)" \
        '{apiVersion: minio.min.io/v2, kind: Tenant, metadata: {name: store}, spec: {configuration: {name: original}}}' >tenant.json
    retry 60 kubectl -n tenant create -f tenant.json
    reconcile_tenant
}

forward_port() {
    [ -z "${forward_pid:-}" ] || { kill "$forward_pid" && wait "$forward_pid"; } 2>/dev/null || true
    retry 180 k exec keswick-0 -c kes -- /kes status --check live --insecure
    daemon kubectl -n kms port-forward pod/keswick-0 7373
    forward_pid=$!
    export KES_SERVER=https://localhost:7373
    retry 60 kes status --check live
}

# Waits for a restart of the nodes, which ends the port forwarding.
until_restarted() {
    KES_SERVER=https://keswick.kms.svc:7373 check_cluster 3
    forward_port
}

scale_stores() { # REPLICAS
    local store
    for store in "${stores[@]}"; do kubectl -n "$store" scale deployment/minio --replicas "$1" >/dev/null; done
    [ "$1" != 0 ] || retry 180 prints_exactly '' kubectl get pod --all-namespaces -l app=minio -o name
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
    keystore=$(commands "$minio_manual" '1. Install the cluster' yaml | sed "s/vault.vault.svc/$address/")
    audit=$(commands "$manual" 'Turn on the audit log' yaml)
    touch failed
    for store in "${stores[@]}"; do
        kubectl create namespace "$store" >/dev/null
        install -d -o 1000 "/data/minio/$store"
    done

    step "a tenant keeps its keystore"
    start_vault >/dev/null
    create_tenant "$keystore" >/dev/null
    until_serving tenant
    start_uploads tenant

    step "the cluster starts in front of that keystore, and the stores switch to it"
    k create secret generic vault --from-file vault >/dev/null
    install_release 3 "$keystore" "$audit"
    forward_port
    prints my-tenant-key kes key ls
    follow 'Connect a client' 1 >/dev/null
    for store in "${stores[@]}"; do
        follow_for "$store" '2. Grant access'
        switch_store "$store"
        [ "$store" = tenant ] || start_uploads "$store"
    done
    check_stores "${stores[@]}"

    step "the tenant goes back, and switches again"
    kubectl -n tenant replace -f tenant.json >/dev/null
    reconcile_tenant
    until_serving tenant
    check_stores tenant
    generation=2
    switch_store tenant
    kubectl -n tenant scale deployment/kes --replicas 0 >/dev/null

    step "the keys move into the cluster"
    upgrade "$keystore" "$audit" 'config: {cluster: {migrate: true}}'
    until_restarted
    failures=$(wc -l <failed)
    follow_for tenant '5. Move the keys into the cluster' 1
    retry 180 mentions complete kes cluster status
    follow_for tenant '5. Move the keys into the cluster' 2

    step "an upgrade without the keystore, rendered as by Argo CD, fails no upload"
    helm get manifest keswick -n kms | k apply set-last-applied --create-annotation -f - >/dev/null
    configure "$next" "$audit"
    helm template keswick scripts/helm/keswick -n kms -f kms.yaml --kube-version 1.34 --no-hooks >rendered.yaml
    k apply -f rendered.yaml &>/dev/null
    until_restarted
    kill "$vault_pid"
    for store in "${stores[@]}"; do follow_for "$store" '6. Protect the default key'; done
    check_stores "${stores[@]}"
    [ "$(wc -l <failed)" = "$failures" ]
    mentions 'create +my-plain-key' kes audit search --key my-plain-key "$(volume_of data-keswick-0)/audit" \
        "$(volume_of data-keswick-1)/audit" "$(volume_of data-keswick-2)/audit"
    retry 300 mentions 'without_verified_backup": *0' kes cluster snapshot ls --json

    step "the API keys are replaced after the last snapshot"
    generation=3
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
    retry 120 follow 'When all volumes are lost' 1
    check_that_stores_exit
    scale_stores 0
    follow 'When all volumes are lost' 2
    for store in "${stores[@]}"; do follow_for "$store" 'Stop MinIO for a restore'; done
    scale_stores 1
    for store in "${stores[@]}"; do until_serving "$store"; done
    check_cluster 3
    check_stores "${stores[@]}"

    touch stop
    kill "$forward_pid"
    kubectl delete namespace "${stores[@]}" >/dev/null
}
