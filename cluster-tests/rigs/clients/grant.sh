#!/usr/bin/env bash
# Tests that bao, hvac and boto3 need nothing but the variables of `kes access grant --api`, on a cluster of `kes init`.
# Usage: cluster-tests/rigs/clients/grant.sh KES CLIENTS
set -euo pipefail
here=$(realpath "$(dirname "$0")")
[ $# = 2 ] || { sed -n 's/^# Usage/Usage/p' "$0" >&2 && exit 2; }
# A client that ignores its endpoint would connect to Amazon, so never run one with a route to another machine.
[ -n "${KES_ISOLATED:-}" ] || exec "$here/../../../scripts/testing/isolate.sh" --loopback bash "$0" "$@"
routes=$(PATH=$PATH:/usr/sbin:/sbin && ip -4 route && ip -6 route show default)
[ -z "$routes" ] || { echo "$0 must run in scripts/testing/isolate.sh --loopback" >&2 && exit 1; }
kes=$(realpath "$1") clients=$(realpath "$2")
cd "$here/../../.."
. cluster-tests/rigs/common/workspace.sh
cd "$work"

# Runs a client with no other variables than those of a FILE of the grant.
client() { # FILE COMMAND...
    env -i PATH="$clients/python/bin:/usr/bin:/bin" HOME="$work" \
        bash -c 'set -a && . "$1" && shift && exec timeout 120 "$@"' bash "team-access/$1" "${@:2}"
}

# Encrypts, rotates the key, rewraps, disables the old version, and decrypts.
round_trip() { # KEY FILE COMMAND...
    local ciphertext
    "$kes" key create "$1"
    ciphertext=$(client "${@:2}" encrypt "$1" c2VjcmV0)
    "$kes" key rotate "$1"
    ciphertext=$(client "${@:2}" rewrap "$1" "$ciphertext")
    "$kes" key version disable "$1" 1
    prints '^c2VjcmV0$' client "${@:2}" decrypt "$1" "$ciphertext"
}
# shellcheck disable=SC2016 # The client's shell expands the arguments.
bao=(bash -c 'case $1 in
    encrypt) bao write -field=ciphertext "transit/encrypt/$2" plaintext="$3" ;;
    rewrap) bao write -field=ciphertext "transit/rewrap/$2" ciphertext="$3" ;;
    decrypt) bao write -field=plaintext "transit/decrypt/$2" ciphertext="$3" ;;
    esac' bash)
hvac=(python "$here/python/with_grant.py" hvac)
boto3=(python "$here/python/with_grant.py" boto3)

"$kes" init --nodes 3 kes-cluster >/dev/null
for node in 1 2 3; do "$kes" server --config "kes-cluster/node$node/config.yml" >"node$node.log" 2>&1 & done
# shellcheck disable=SC1091 # `kes init` has written the file.
. kes-cluster/admin.env
wait_for prints '^ *Level *[3-9]' "$kes" cluster status >/dev/null
"$kes" status --wait >/dev/null

step "Vault transit"
prints '^    kes reload$' "$kes" access grant team --keys 'team-*' --api vault
"$kes" reload
round_trip team-bao env "${bao[@]}"
round_trip team-hvac service.env "${hvac[@]}"

step "AWS KMS"
rejects 'then repeat this command' "$kes" access grant team --api aws
"$kes" reload
"$kes" access grant team --api aws
round_trip team-boto3 aws.env "${boto3[@]}"

step "a revocation"
"$kes" access revoke team
rejects 'permission denied' client env "${bao[@]}" encrypt team-bao c2VjcmV0
rejects 'AccessDenied|UnrecognizedClient' client aws.env "${boto3[@]}" encrypt team-boto3 c2VjcmV0
