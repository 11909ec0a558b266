#!/usr/bin/env bash
# Tests that a real object store keeps its credentials and fails no request when certificates are renewed, a node is added
# and all nodes restart. The credentials must also survive a repeated grant, and a restore after the loss of all nodes.
# DIRECTORIES is the directories.tar.xz of a release without a certificate authority. If given, it has the cluster and the grant.
# Usage: cluster-tests/rigs/object-store/certificates.sh KES MINIO MC [DIRECTORIES]
set -euo pipefail
[ $# = 3 ] || [ $# = 4 ] || { sed -n 's/^# Usage/Usage/p' "$0" >&2 && exit 2; }
[ -n "${KES_ISOLATED:-}" ] || exec "$(dirname "$0")/../../../scripts/testing/isolate.sh" --loopback bash "$0" "$@"
kes=$(realpath "$1") minio=$(realpath "$2") mc=$(realpath "$3") directories=${4:+$(realpath "$4")}
cd "$(dirname "$0")/../../.."
load=$PWD/cluster-tests/rigs/object-store/load.py
. cluster-tests/rigs/common/local-nodes.sh

store=127.0.0.1:9000
environment+=(
    MINIO_ROOT_USER=admin MINIO_ROOT_PASSWORD=test-password MC_HOST_store="http://admin:test-password@$store"
    MINIO_BROWSER=off MINIO_UPDATE=off MINIO_CALLHOME_ENABLE=off MINIO_KMS_AUTO_ENCRYPTION=on
)
mc() { client "$mc" --config-dir "$work/mc" --quiet "$@"; }
get() { client curl --silent --show-error --fail "http://$store/$1"; }
start_store() { # [VARIABLE=VALUE]
    start minio "${with_variables[@]}" minio-access/env env "$@" "$minio" server --address "$store" data
    retry 120 mc ls store >/dev/null || fail "minio is not ready"
}
restart_store() { # [VARIABLE=VALUE]
    shut_down minio
    start_store "$@"
}

objects=()
# Writes an object, checks which key encrypts it, and reads all objects that this function has written.
write_and_read() { # NAME [KEY]
    local name
    mc pipe ${2:+--enc-kms "store/bucket=$2"} "store/bucket/$1" <<<"$1" >/dev/null
    mentions "arn:aws:kms:${2:-minio-default}\"" mc stat --json "store/bucket/$1"
    objects+=("$1")
    for name in "${objects[@]}"; do
        [ "$(mc cat "store/bucket/$name")" = "$name" ] || fail "the object $name can't be read, or has changed"
    done
}

# The first worker of load.py keeps overwriting the object `0` with random bytes.
load_checksum() { get bucket/0 | sha256sum; }
load_has_written() { local now && now=$(load_checksum) && [ "$now" != "$1" ]; } # FORMER_CHECKSUM
wait_for_load() {
    local former
    former=$(load_checksum) || fail "a request to the object store has failed"
    retry 120 load_has_written "$former" || fail "load.py writes no objects"
}
# No request may fail. Durations are not checked, because other tests run at the same time.
start_load() { # TITLE
    start load python3 "$load" "http://$store/bucket" 0 inf "$1"
    wait_for_load
}
stop_load() {
    wait_for_load
    shut_down load
    tail -n 2 load.log
    mentions '"aws:kms"' mc stat --json store/bucket/0
}

create_cluster() {
    client "$kes" init --nodes 3 >/dev/null
    start_nodes 1 2 3
    admin cluster save-id kes-cluster >/dev/null
    admin key create minio-default
    admin access grant minio --keys 'minio*' --preset object-store >/dev/null
}
restart_nodes() { # N...
    local node
    for node in "$@"; do
        # MinIO avoids a server for 30 s after it was unreachable, so requests can fail if its third server stops within
        # that time. A restart of MinIO clears this state without a wait.
        if [ "$node" = 3 ]; then
            stop_load
            restart_store
            start_load "restarts of the remaining nodes"
        fi
        shut_down "node$node"
        wait_for_load
        start_nodes "$node"
    done
}
record_client_files() { sha256sum minio-access/* kes-cluster/{servers.crt,admin.apikey} >client-files; }

step "three nodes and the object store start"
if [ -n "$directories" ]; then
    unpack_directories "$directories"
    start_nodes 1 2 3
else
    create_cluster
fi
sha256sum minio-access/apikey >api-key
start_store
mc mb store/bucket
mc anonymous set public store/bucket # so that load.py doesn't have to sign requests
mc pipe store/bucket/0 <<<initial >/dev/null
write_and_read first

if [ -n "$directories" ]; then
    step "the object store gets the new authority"
    [ ! -e kes-cluster/authority.key ] || fail "$directories has an authority"
    start_load "a new authority"
    admin cert renew
    admin access grant minio
    stop_load
    restart_store
fi

step "certificates are renewed, a node is added, and each node restarts"
record_client_files
start_load "renewal, new node, and restarts of two nodes"
renew ${directories:+--switch}
admin cluster add --files-only node4 >/dev/null
start_node 4
admin cluster add node4 >/dev/null
restart_nodes 1 2 3 4
stop_load

step "the object store restarts with the same files, and also trusts the new node"
restart_store
write_and_read after-renewal
restart_store MINIO_KMS_KES_ENDPOINT="https://$(address 4)"
write_and_read through-node4
sha256sum --check --quiet client-files

step "a grant with one more pattern keeps the preset, the API key and the default key"
admin access grant minio --keys 'archive*,minio*' --force
sha256sum --check --quiet api-key
restart_store
mc admin kms key create store archive
write_and_read new-pattern archive
write_and_read after-grant

step "all nodes are lost, and restored from a copy of the directory and a snapshot"
record_client_files
admin cluster snapshot save snapshot
mkdir kept
tar --create --exclude 'node*/data' --exclude 'node*/snapshots' kes-cluster | tar --extract --directory kept
for name in node{1..4}; do
    kill -9 "${pids[$name]}"
    wait "${pids[$name]}" 2>/dev/null || true
    unset "pids[$name]"
done
rm -rf kes-cluster
client "$kes" init --from kept/kes-cluster >/dev/null
start_nodes 1 2 3 4
former_admin() { client "${with_variables[@]}" kept/kes-cluster/admin.env "$kes" "$@"; }
former_admin cluster snapshot restore snapshot
for node in 1 2 3 4; do retry 120 mentions archive former_admin key ls --server "$(address "$node")"; done
former_admin cluster save-id kes-cluster >/dev/null
write_and_read after-restore
restart_store
write_and_read after-restore-and-restart
sha256sum --check --quiet client-files
echo "the object store has read all ${#objects[@]} objects with its first API key"
