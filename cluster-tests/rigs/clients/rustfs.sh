#!/usr/bin/env bash
# Tests RustFS's own key service, the crate rustfs-kms. Its master keys are transit keys, or secrets in the mode kv2.
# Usage: cluster-tests/rigs/clients/rustfs.sh KES CLIENTS [transit|kv2]
set -euo pipefail
# shellcheck source=cluster-tests/rigs/clients/steps.sh
. "$(dirname "$0")/steps.sh"
mode=${3:-transit}

# Starts the key service, which reads commands from standard input.
key_service() { # NODE
    client env -i RUSTFS_KMS_BACKEND="vault-$mode" RUSTFS_KMS_VAULT_ADDRESS="$(node_url "$1")" \
        RUSTFS_KMS_VAULT_TOKEN="$(cat rustfs-access/apikey)" RUSTFS_KMS_VAULT_CA_CERT="$SSL_CERT_FILE" \
        RUSTFS_KMS_DEFAULT_KEY_ID=rustfs-default RUSTFS_KMS_ALLOW_IMMEDIATE_DELETION=true "$clients/rustfs-client"
}
# Runs commands in a new process, whose caches are empty.
rustfs() { printf '%s\n' "${@:2}" | key_service "$1"; } # NODE COMMAND...
# Sends a command to the process that keeps running, and prints the result.
running() { echo "$*" >&"${service[1]}" && read -r -u "${service[0]}" && echo "$REPLY"; }

enable_kv secret
# RustFS reads every key that it can list, so its policy must hide this key.
"$kes" key create other-application
rights=(--kv 'secret/rustfs/*')
[ "$mode" != transit ] || rights+=(--preset rustfs --keys 'rustfs*,tenant-*')
"$kes" access grant rustfs "${rights[@]}"
find_leader

step "three servers start at once, and all try to create the key of their health probe"
probes=()
for node in 1 2 3; do
    prints '^Success$' rustfs "$node" probe &
    probes+=($!)
done
for probe in "${probes[@]}"; do wait "$probe"; done

step "a key, and a data key"
coproc service { key_service "$follower"; }
running create rustfs-default
running generate old
running decrypt old
[ "$mode" != transit ] || rejects 403 rustfs "$leader" 'create other-key'

step "the client keeps running while the leader is killed"
kill_node "$leader"
running decrypt old
running rotate rustfs-default
running generate new
running create rustfs-spare
input=${service[1]}
exec {input}>&-

step "a restarted client at another node"
rustfs $((follower % 3 + 1)) 'decrypt old' 'decrypt new'

step "a key stays disabled after a restart of all nodes"
rustfs "$follower" 'disable rustfs-default'
start_cluster
rejects '[Dd]isabled' rustfs "$leader" 'generate denied'
rustfs "$follower" 'enable rustfs-default'
rustfs "$leader" 'generate enabled' 'decrypt old' 'decrypt new'
prints '^2$' rustfs 1 'rewrap old' 'decrypt old'

step "listing and deletion"
prints '^rustfs-default rustfs-internal-kms-probe rustfs-spare$' rustfs 1 list
rustfs 2 'rotate rustfs-spare' 'schedule-deletion rustfs-spare'
if [ "$mode" = transit ]; then
    # The preset doesn't allow deleting keys.
    rejects 403 rustfs 2 'delete rustfs-spare'
    "$kes" policy show --json rustfs | jq '{allow: ((.allow | keys) + ["/v1/key/delete/rustfs*"])}' | "$kes" policy create rustfs -
fi
rustfs 2 'delete rustfs-spare'
prints '^rustfs-default rustfs-internal-kms-probe$' rustfs 3 list
rustfs 1 'create rustfs-spare'

step "nodes without KV don't enable a disabled key"
rustfs 1 'disable rustfs-default'
DEV_CLUSTER_CONFIG='transit: {enabled: true}'
start_cluster
rejects 'status code 400' rustfs 1 'generate denied'
