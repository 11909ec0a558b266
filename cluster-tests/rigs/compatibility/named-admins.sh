#!/usr/bin/env bash
# Checks that a released program restores the snapshot of a cluster with named admins: named-admins.sh KES RELEASED-KES.xz
set -euo pipefail
: "${KES_ISOLATED:?run this through scripts/testing/isolate.sh}"
. cluster-tests/rigs/common/checks.sh
kes=$(realpath "$1") release=$(realpath "$2") work=$(mktemp -d)
trap 'jobs -p | xargs -r kill; wait; rm -r "$work"' EXIT
cd "$work"
xz --decompress --stdout "$release" >released && chmod +x released

start() { # PROGRAM DIRECTORY
    "$1" server --config "$2/node1/config.yml" >"$2.log" 2>&1 &
    # shellcheck source=/dev/null
    . "$2/admin.env"
    retry 60 "$1" cluster upgrade
}

# The release can read only its own type of authority.
./released init current >/dev/null
start "$kes" current
"$kes" access grant alice --preset admin >/dev/null
KES_API_KEY=$(<alice-access/apikey) "$kes" key create by-alice
"$kes" cluster snapshot save saved

./released init --from current --port 7473 restored >/dev/null
start ./released restored
./released cluster snapshot restore saved
prints plaintext ./released key dek by-alice
KES_API_KEY=$(<alice-access/apikey) rejects 'not authorized' ./released key dek by-alice
