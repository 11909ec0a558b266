#!/usr/bin/env bash
# Checks the upgrade from a release without KV, and that the release rejects snapshots with KV data: kv-secrets.sh KES RELEASED-KES.xz
set -euo pipefail
current=$(realpath "$1") release=$(realpath "$2") kes=./released
. cluster-tests/rigs/common/local-nodes.sh
xz --decompress --stdout "$release" >released && chmod +x released

as() { client "${with_variables[@]}" kes-cluster/admin.env env KES_API_KEY="$(<"$1.apikey")" "$kes" "${@:2}"; } # CLIENT ARGUMENT...
identity() { client "$kes" identity of "$(<"$1.apikey")"; }                                                     # CLIENT
# Checks the status of a request to the first node. The body suits every KV route.
gives() { # STATUS CLIENT METHOD PATH
    local body=()
    [ "$3" != PUT ] || body=(--data '{"data": {"key": "value"}, "versions": [1]}')
    prints " $1\$" client curl -sS --cacert kes-cluster/servers.crt -H "X-Vault-Token: $(<"$2.apikey")" -X "$3" "${body[@]}" \
        -w ' %{http_code}' "https://$(address 1)/v1/secret/$4"
}
kv_is_unavailable() {
    local request
    for request in {GET,PUT,DELETE}:data {GET,LIST,DELETE}:metadata PUT:{delete,undelete,destroy}; do
        gives 501 admin "${request%:*}" "${request#*:}/app"
    done
}
save() { admin cluster snapshot save "$1.snapshot"; } # NAME

step "the release stores KV rules from the admin, and from a client with /v1/*"
client "$kes" init --nodes 3 >/dev/null
client "$kes" init --from kes-cluster --nodes 1 empty >/dev/null
start_nodes 1 2 3
wait_for admin cluster upgrade
cp kes-cluster/admin.apikey .
for name in wildcard by-admin by-wildcard; do client "$kes" identity >"$name.apikey"; done
admin policy create wildcard - <<<'{"allow": ["/v1/*"]}'
admin policy assign wildcard "$(identity wildcard)"
echo '{"allow": ["/v1/kv/read/secret/*", "/v1/key/generate/*"]}' >rules.json
for author in admin wildcard; do
    as $author policy create by-$author rules.json
    as $author policy assign by-$author "$(identity by-$author)"
done
admin key create saved

step "KV gives 501 until the feature level is raised"
kes=$current
for node in 1 2 3; do
    shut_down node$node
    echo 'transit: {enabled: true, kv_mount: secret}' >>kes-cluster/node$node/config.yml
    start_nodes $node
    kv_is_unavailable
done
wait_for admin cluster upgrade
gives 404 admin GET data/app

step "save a snapshot with each kind of KV data"
gives 200 admin PUT data/app
save current
gives 204 admin DELETE metadata/app
save removed
admin kv purge --force secret/app
save purged

step "the stored rules grant nothing until the admin writes them again"
gives 200 admin PUT data/app
for name in by-admin by-wildcard; do
    prints plaintext as $name key dek saved
    gives 403 $name GET data/app
    rejects admin as wildcard policy create $name rules.json
    admin policy assign $name "$(identity $name)"
    gives 403 $name GET data/app
    admin policy create $name rules.json
    gives 200 $name GET data/app
done
gives 403 wildcard GET data/app
gives 204 admin DELETE metadata/app
admin kv purge --force secret/app
save policy

step "the release rejects the snapshots with KV data, and stays empty"
for node in 1 2 3; do shut_down node$node; done
kes=./released
start empty "$kes" server --config empty/node1/config.yml
wait_for admin cluster upgrade
contents() { admin key ls && admin key ls --deleted && admin policy ls && admin identity ls; }
before=$(contents)
for snapshot in current removed policy; do
    for action in restore merge; do
        rejects 'unsupported snapshot version 7' admin cluster snapshot $action $snapshot.snapshot
        after=$(contents)
        [ "$after" = "$before" ] || fail "the $action of $snapshot.snapshot has changed the cluster: $after"
    done
done
admin cluster snapshot restore purged.snapshot
prints plaintext as by-admin key dek saved
