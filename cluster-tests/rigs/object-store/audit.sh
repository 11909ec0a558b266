#!/usr/bin/env bash
# Tests that `kes audit search` counts each key use of a real object store, across a restart of each node.
# Usage: cluster-tests/rigs/object-store/audit.sh KES MINIO MC
set -euo pipefail
[ -n "${KES_ISOLATED:-}" ] || exec "$(dirname "$0")/../../../scripts/testing/isolate.sh" --loopback bash "$0" "$@"
kes=$(realpath "$1") minio=$(realpath "$2") mc=$(realpath "$3")
cd "$(dirname "$0")/../../.."
. cluster-tests/rigs/common/local-nodes.sh
environment+=(
    MINIO_ROOT_USER=admin MINIO_ROOT_PASSWORD=test-password MC_HOST_store=http://admin:test-password@127.0.0.1:9000
    MINIO_BROWSER=off MINIO_UPDATE=off MINIO_CALLHOME_ENABLE=off
)
mc() { client "$mc" --config-dir "$work/mc" --quiet "$@"; }

client "$kes" init --audit --nodes 3 >/dev/null
start_nodes 1 2 3
admin key create minio-default
admin access grant minio --keys 'minio*' --preset object-store >/dev/null
admin key create minio-objects
for node in 1 2 3; do
    step "five objects are written through node$node, which is then restarted"
    start minio "${with_variables[@]}" minio-access/env env MINIO_KMS_KES_ENDPOINT="https://$(address "$node")" \
        "$minio" server --address 127.0.0.1:9000 data
    retry 120 mc mb --ignore-existing store/bucket
    for number in {1..5}; do mc cp --enc-kms store/bucket=minio-objects kes-cluster/servers.crt "store/bucket/$node-$number" >/dev/null; done
    shut_down minio
    shut_down "node$node"
    start_nodes "$node"
done
admin audit search --key minio-objects --since 1d | tee found
prints '^minio +[0-9a-f]+ +generate +minio-objects +allowed +15 ' cat found
