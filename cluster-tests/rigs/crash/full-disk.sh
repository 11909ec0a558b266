#!/usr/bin/env bash
# Runs three nodes, each on its own small disk (tmpfs), and fills the leader's disk. Needs permission to mount, as root
# or in a user namespace. Takes about a minute.
#
#     cluster-tests/rigs/crash/full-disk.sh KES
#
# While its disk is nearly full, a node accepts no log entries, and doesn't lead if another node can. The cluster keeps
# working, and the node catches up when it has space again.
# `cluster-tests/durability/disk.rs` tests that a failed write makes a node exit with code 75.
set -euo pipefail
[ -n "${KES_ISOLATED:-}" ] || exec "$(dirname "$0")/../../../scripts/testing/isolate.sh" --loopback bash "$0" "$@"
kes=$(realpath "${1:?name the program kes}")
cd "$(dirname "$0")/../../.."
if [ -z "${IN_NAMESPACE:-}" ]; then
    exec env IN_NAMESPACE=1 unshare --mount --map-root-user cluster-tests/rigs/crash/full-disk.sh "$kes"
fi
. cluster-tests/rigs/crash/cluster.sh
release_files() { umount "$work"/nodes/data?; }
for node in 1 2 3; do
    mkdir "data$node"
    mount -t tmpfs -o size=100m,mode=700 tmpfs "data$node"
    start_node "$node"
done
for node in 1 2 3; do retry 60 is_healthy "$node"; done
create 1 before
leader=$(status 1 | field leader)
full=${leader#node}
other=$((1 + full % 3))
ballast=$PWD/data$full/ballast.tmp

dd if=/dev/zero of="$ballast" bs=1M count=50 status=none
another_leads() { local now; now=$(status "$other" | field leader); [ -n "$now" ] && [ "$now" != "$leader" ]; }
retry 60 another_leads
is_full() { [ "$(status "$1" | field health)" = "disk full" ]; }
for node in 1 2 3; do retry 60 is_full "$node"; done
for number in $(seq 20); do create "$other" "meanwhile-$number" || fail "create $number"; done
dek "$full" before || fail "no reads while the disk is full"
echo "with one disk nearly full: another node leads, changes and reads go on"

rm "$ballast"
for node in 1 2 3; do retry 60 is_healthy "$node"; done
for number in $(seq 20); do
    dek "$full" "meanwhile-$number" || fail "it lacks a key"
done
echo "with room again: it has caught up"

# Fill the disk completely. The node exits for a restart if it writes before it has noticed that.
dd if=/dev/zero of="$ballast" bs=4k status=none 2>/dev/null || true
for number in $(seq 20); do create "$other" "full-$number" || fail "create $number on a full disk"; done
has_exited() { ! kill -0 "${nodes[full]}" 2>/dev/null; }
has_noticed() { has_exited || is_full "$full"; }
retry 60 has_noticed
if has_exited; then
    code=0 && wait "${nodes[full]}" || code=$?
    [ $code = 75 ] || fail "the node has exited with $code"
    start_node "$full"
fi
rm "$ballast"
for node in 1 2 3; do retry 60 is_healthy "$node"; done
for number in $(seq 20); do dek "$full" "full-$number" || fail "it lacks a key"; done
echo "with a disk that is full: the same"
