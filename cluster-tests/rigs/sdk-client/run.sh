#!/usr/bin/env bash
# Runs cluster-tests/rigs/sdk-client, a test suite that uses the official Go SDK, against Keswick servers.
# Usage: cluster-tests/rigs/sdk-client/run.sh [KES [STORE]]
#   KES     the server binary (default: target/debug/kes)
#   STORE   fs (default): one server that stores keys in files
#           cluster: three nodes
#           outages: three nodes; every five seconds, one is killed and restarted
# INTEROP_ARGS holds additional arguments for the suite.
set -euo pipefail
[ -n "${KES_ISOLATED:-}" ] || exec "$(dirname "$0")/../../../scripts/testing/isolate.sh" --caches bash "$0" "$@"
suite=$(realpath "$(dirname "$0")")
target=${CARGO_TARGET_DIR:-$(dirname "$0")/../../../target}
kes=$(realpath "${1:-$target/debug/kes}")
store=${2:-fs}
case $store in
fs) numbers=(1) arguments=() ;;
cluster) numbers=(1 2 3) arguments=(-delete-visible 5s) ;;
outages) numbers=(1 2 3) arguments=(-delete-visible 20s -outages 20s -rounds 3) ;;
*) echo "no such store: $store" >&2; exit 2 ;;
esac

cd "$suite/../../.."
. cluster-tests/rigs/common/cluster.sh
go -C "$suite" build -buildvcs=false -o "$work/client" .

app=$("$kes" identity 2>/dev/null)
DEV_CLUSTER_CONFIG="policy:
  app:
    allow:
    - /v1/key/create/my-app*
    - /v1/key/generate/my-app*
    - /v1/key/decrypt/my-app*
    deny:
    - /v1/key/generate/my-app-internal*
    - /v1/key/decrypt/my-app-internal*
    identities:
    - $("$kes" identity of "$app" 2>/dev/null)
log:
  error: on
  audit: on
"
configure_nodes
[ "$store" != fs ] || sed -i '/^cluster:/,/^    node3:/c keystore: {fs: {path: keys}}' "$work/nodes/node1.yml"
for node in "${numbers[@]}"; do start_node "$node"; done
until_ready "${numbers[@]}"
servers=$(for node in "${numbers[@]}"; do node_url "$node"; done | paste -sd,)

# shellcheck disable=SC2086 # INTEROP_ARGS holds several arguments.
"$work/client" -server "$servers" -admin-key "$KES_API_KEY" -app-key "$app" -policy app "${arguments[@]}" ${INTEROP_ARGS:-} &
client=$! node=1
while [ "$store" = outages ] && kill -0 "$client" 2>/dev/null; do
    kill_node "$node"
    sleep 2
    start_node "$node"
    sleep 3
    # On a busy machine a node can start slowly, and two nodes would be down at once.
    until_ready "$node"
    node=$((node % 3 + 1))
done
wait "$client"
