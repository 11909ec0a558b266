#!/usr/bin/env bash
# Checks that clock jumps cause no election and no failed request in a three-node cluster. Uses libfaketime to move the
# clocks forward and back by an hour, one at a time and in opposite directions. Takes about half a minute.
#
#     cluster-tests/rigs/crash/clock.sh KES
#
# `scripts/tidy` already enforces that consensus, storage and caches don't depend on the wall clock. This script
# covers the rest: certificates and libraries.
set -euo pipefail
[ -n "${KES_ISOLATED:-}" ] || exec "$(dirname "$0")/../../../scripts/testing/isolate.sh" --loopback bash "$0" "$@"
kes=$(realpath "${1:?name the program kes}")
cd "$(dirname "$0")/../../.."
library=$(find /usr/lib -maxdepth 3 -name libfaketimeMT.so.1 -print -quit)
[ -n "$library" ] || { echo "libfaketime is missing (Debian: faketime)" >&2; exit 1; }
. cluster-tests/rigs/crash/cluster.sh

jump() { # NODE OFFSET
    echo "$2" >"clock$1.new"
    mv "clock$1.new" "clock$1"
}
for node in 1 2 3; do
    jump "$node" +0
    LD_PRELOAD="$library" FAKETIME_TIMESTAMP_FILE="$PWD/clock$node" \
        FAKETIME_NO_CACHE=1 FAKETIME_DONT_FAKE_MONOTONIC=1 start_node "$node"
done
for node in 1 2 3; do retry 60 is_healthy "$node"; done
term=$(status 1 | field term)
number=0
check() { # WHAT
    for node in 1 2 3; do
        for _ in 1 2 3; do
            number=$((number + 1))
            create "$node" "key-$number" || fail "$1: create at node$node"
            dek $((1 + node % 3)) "key-$number" || fail "$1: read"
        done
    done
    [ "$(status 1 | field term)" = "$term" ] || fail "$1: there was an election"
    is_healthy 1 || fail "$1: $(status 1 | field health)"
    echo "$1: no election, no failed request"
}
check "clocks alike"
for jumps in "+1h +0 +0" "-1h +0 +0" "+1h -1h +0" "+0 +0 +0" "-1h -1h +1h"; do
    read -r one two three <<<"$jumps"
    jump 1 "$one"
    jump 2 "$two"
    jump 3 "$three"
    # Wait longer than any election timeout, and for several lease periods.
    sleep 2
    check "clocks at $jumps"
done
# Check that the clock jumps took effect: the last log line of node 3 must be dated one hour ahead.
tail -n 1 "$work/node3.log" | grep -q "$(date -u -d '+1 hour' +%Y-%m-%dT%H)" || fail "the clocks did not jump"
# A node that starts with a wrong clock must be able to rejoin the cluster.
kill "${nodes[3]}"
wait "${nodes[3]}" || true
LD_PRELOAD="$library" FAKETIME_TIMESTAMP_FILE="$PWD/clock3" \
    FAKETIME_NO_CACHE=1 FAKETIME_DONT_FAKE_MONOTONIC=1 start_node 3
retry 60 is_healthy 3
echo "a node that starts an hour ahead gets in"
