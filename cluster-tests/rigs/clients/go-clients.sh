#!/usr/bin/env bash
# Replays the calls of Rook, Ceph-CSI and NooBaa with their library libopenstorage/secrets, and those of pg_tde with curl.
# Usage: cluster-tests/rigs/clients/go-clients.sh KES CLIENTS
set -euo pipefail
# shellcheck source=cluster-tests/rigs/clients/steps.sh
. "$(dirname "$0")/steps.sh"

# Calls the library at $KES_SERVER. Each application has a mount with its name. `settings` holds further variables.
settings=()
library() { # APPLICATION COMMAND NAME
    client env VAULT_ADDR="$KES_SERVER" VAULT_TOKEN="$(cat "$1-access/apikey")" VAULT_BACKEND_PATH="$1" "${settings[@]}" \
        "$clients/go-clients" "${@:2}" 2>&1 | sed '/level=info/d'
}
is_absent() { prints '^null$' library "$1" get "$2"; }                                  # APPLICATION NAME
is_stored() { library "$1" get "$2" | diff - <(jq -cS . "$1.json"); }                   # APPLICATION NAME
store() { echo "$3" >"$1.json" && library "$1" put "$2" <"$1.json" && is_stored "$@"; } # APPLICATION NAME JSON
random_key() { openssl rand "$1" | base64 --wrap 0; }                                   # BYTES

# Sends a request of pg_tde, prints the status, and leaves the body in response.json.
pg_tde() { # PATH [CURL-OPTION]...
    client curl --silent --show-error --cacert "$SSL_CERT_FILE" --output response.json --write-out '%{http_code}' \
        -H "X-Vault-Token: $(cat pg-tde-access/apikey)" -H 'Content-Type: application/json' "$KES_SERVER/v1/$1" "${@:2}"
}

disk=rook-ceph-osd-encryption-key-set1-data-0x7k2p
volume=0001-0009-rook-ceph-0000000000000002-6c1f5e0a-3b7d-4a52-9e18-d04c7b2a91f3
root_keys=noobaa-root-master-key-backend
principal_key=$(random_key 32)

new_disk_key() { store rook $disk "{\"$disk\": \"$(random_key 128)\"}"; }
# Adds keys to NooBaa's map, which NooBaa reads and then replaces.
add_root_keys() { # FIRST LAST
    store noobaa $root_keys "$(library noobaa get $root_keys | jq --arg key "$(random_key 32)" \
        "reduce \"key-\(1800000000 + range($1; $2 + 1))000000000\" as \$name (.; .[\$name] = \$key | .active_root_key = \$name)")"
}
all_are_stored() {
    is_stored rook $disk
    is_stored csi $volume
    is_stored noobaa $root_keys
    prints 200 pg_tde pg-tde/data/principal
    [ "$(jq -r .data.data.key response.json)" = "$principal_key" ] || fail "pg_tde got another key"
}

# Checks that no client takes a failure for an absent secret, because it would then replace its key.
reads_fail() { # STATUS [NAMESPACE]
    local name settings
    for name in $disk absent; do
        settings=(VAULT_MAX_RETRIES=0 VAULT_NAMESPACE="${2:-}")
        rejects "failed to connect|Code: $1" library rook get "$name"
        # With a configured version, the library skips sys/mounts.
        settings+=(VAULT_BACKEND=kv-v2)
        rejects "Code: $1" library rook get "$name"
    done
    prints "$1" pg_tde pg-tde/data/principal -H "X-Vault-Namespace: ${2:-}"
    prints "$1" pg_tde 'pg-tde/metadata/?list=true' -H "X-Vault-Namespace: ${2:-}"
}

reconfigure_first_node() { # CONFIGURATION
    kill_node 1
    DEV_CLUSTER_CONFIG=$1 configure_nodes
    start_node 1
    until_ready 1
}

enable_kv '[rook, csi, noobaa, pg-tde]'
for application in rook csi noobaa pg-tde; do "$kes" access grant $application --kv "$application/*"; done
find_leader

step "each client finds no key, and stores one"
is_absent rook $disk
new_disk_key
store csi $volume "{\"data\": {\"passphrase\": \"$(random_key 20)\"}}"
# NooBaa first looks for a key in the format of its older releases.
is_absent noobaa NOOBAA_ROOT_SECRET_PATH/rootkeyb64-0b9d6c52-71e4-4f0a-8a3c-5e2f1d7b4c96
is_absent noobaa $root_keys
add_root_keys 1 1
prints 200 pg_tde sys/mounts/pg-tde
jq -e '.data | .type == "kv" and .options.version == "2"' response.json
prints 404 pg_tde 'pg-tde/metadata/?list=true'
prints 404 pg_tde pg-tde/data/principal
prints 200 pg_tde pg-tde/data/principal -d "{\"data\":{\"key\":\"$principal_key\"}}"
prints 200 pg_tde 'pg-tde/metadata/?list=true'

step "reads and rotations right after the leader is killed"
KES_SERVER=$(node_url "$follower")
kill_node "$leader"
all_are_stored
new_disk_key
# Six months of daily rotations.
add_root_keys 2 185

step "a restart of all nodes"
start_cluster
for node in 3 2 1; do
    KES_SERVER=$(node_url $node)
    all_are_stored
done

step "deletion of a version, and of the whole secret"
for deletion in delete destroy; do
    library csi $deletion $volume
    is_absent csi $volume
    library csi $deletion $volume
    store csi $volume "{\"data\": {\"passphrase\": \"$(random_key 20)\"}}"
done

step "a namespace, KV version 1, and the mount of another application"
reads_fail 400 tenant
(settings=(VAULT_BACKEND=kv) && rejects 'Code: 400' library rook get $disk)
(settings=(VAULT_BACKEND_PATH=rook) && rejects 'Code: 403' library csi get $disk)

step "one node without KV, without the mount, or without transit"
for wrong in 'transit: {enabled: true}' 'transit: {enabled: true, kv_mount: other}' 'aws_kms: {enabled: true}'; do
    reconfigure_first_node "$wrong"
    reads_fail 400
done

step "one node that serves only the KES API, and therefore requires a client certificate"
reconfigure_first_node ''
(
    settings=(VAULT_BACKEND=kv-v2 VAULT_MAX_RETRIES=0)
    rejects 'failed to get secret' library rook get $disk
    settings+=(VAULT_CLIENT_CERT=rook-access/client.crt VAULT_CLIENT_KEY=rook-access/client.key)
    rejects 'Code: 400' library rook get $disk
)

step "no quorum"
start_cluster
all_are_stored
kill_node 2
kill_node 3
reads_fail 503
start_cluster
all_are_stored
