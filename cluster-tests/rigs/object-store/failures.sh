#!/usr/bin/env bash
# Tests MinIO against a three-node cluster.
# Usage: cluster-tests/rigs/object-store/failures.sh KES MINIO MC
#
# Runs the commands of that page (create an encrypted bucket, put, stat, get) without containers. Reads the object while
# a node is down, and again after a restart of all servers. Then 16 clients put and get objects while nodes are
# restarted and the cluster loses its quorum.
set -euo pipefail
[ -n "${KES_ISOLATED:-}" ] || exec "$(dirname "$0")/../../../scripts/testing/isolate.sh" bash "$0" "$@"
cd "$(dirname "$0")/../../.."
. cluster-tests/rigs/object-store/setup.sh
start_store
mc mb kes/bucket
echo hello | mc pipe kes/bucket/hello

reads() { # WHEN
    [ "$(mc cat kes/bucket/hello)" = hello ] || { echo "$1: the object is not what it was" >&2; exit 1; }
    mc stat kes/bucket/hello | grep -F 'SSE-KMS (arn:aws:kms:minio-default)'
    echo "$1: read"
}
reads "three nodes"
kill_node 1
reads "one node is dead"
stop "$store"
start_cluster
start_store
reads "after a restart of everything"

mc anonymous set public kes/bucket # so that clients don't have to sign requests
under_load() { # WHAT COMMAND...
    local bucket=http://127.0.0.1:$((first + 5))/bucket
    # No operation may fail or take more than 3 s.
    python3 cluster-tests/rigs/object-store/load.py "$bucket" 0 3 "$1" >"$work/load" 2>&1 &
    load=$!
    retry 120 grep -q . "$work/load"
    "${@:2}"
    kill "$load"
    wait "$load" || promises=broken
    cat "$work/load"
}
requests() { # N
    # Only the first line is needed. Ignore the error: kes fails when it writes to the closed pipe.
    { KES_SERVER=$(node_url "$1") "$kes" metric --rate 100ms 2>/dev/null || true; } |
        sed -n 's/.*request_success":\([0-9]*\).*/\1/p;q'
}
find_used() { # sets `used` to a node that the object store calls (after a failure, it calls several)
    local before=() node
    for node in 1 2 3; do before[node]=$(requests "$node"); done
    for _ in $(seq 100); do
        for node in 1 2 3; do
            [ $(($(requests "$node") - before[node])) -lt 30 ] || { used=$node; return; }
        done
    done
    echo "the object store asks no node" >&2
    exit 1
}
# Waits until the object store uses all servers again. It avoids a server for 30 s after a request to it has failed
# three times. Requests fail if it avoids all servers except the one that is being restarted.
until_store_forgets() { sleep 31; }
restart_all() {
    local node
    for node in 1 2 3; do
        [ "$node" != 3 ] || until_store_forgets
        stop "${nodes[$node]}"
        start_node "$node"
        until_ready "$node"
        sleep 1
    done
}
cut_off_used() {
    local node
    find_used
    # Partition the node: change its cluster port, and route its connections to other nodes to a closed port.
    {
        sed "s/^  address: .*/  address: 127.0.0.1:$((first + 8))/" "$work/nodes/node$used.yml"
        echo "  routes:"
        for node in 1 2 3; do echo "    127.0.0.1:$((first + 10 * node - 9)): 127.0.0.1:$((first + 9))"; done
    } >"$work/nodes/cut-off.yml"
    stop "${nodes[$used]}"
    start_node "$used" cut-off.yml
    sleep 10
}
kill_unused() {
    local node
    find_used
    for node in 1 2 3; do
        [ "$node" = "$used" ] || kill_node "$node"
    done
    sleep 8
}

promises=kept
under_load "each node is restarted with SIGTERM" restart_all
until_store_forgets
under_load "a node that the store asks is restarted, cut off from the others" cut_off_used
stop "${nodes[$used]}"
start_node "$used"
until_ready "$used"
# Restart the object store, so that it uses a single node again. For 30 s after the last failure it uses both other
# nodes, so the next step would kill a node in use, which delays requests.
stop "$store"
start_store
retry 120 curl --fail "http://127.0.0.1:$((first + 5))/bucket/hello"
under_load "all nodes but one that the store asks are killed" kill_unused
[ "$promises" = kept ] || { echo "operations failed, or took longer than they may" >&2; exit 1; }
