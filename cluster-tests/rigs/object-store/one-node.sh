#!/usr/bin/env bash
# Tests that a real object store starts and reads with one node of three, with the setting and the command of the manual.
# Usage: cluster-tests/rigs/object-store/one-node.sh KES MINIO MC
set -euo pipefail
[ -n "${KES_ISOLATED:-}" ] || exec "$(dirname "$0")/../../../scripts/testing/isolate.sh" --loopback bash "$0" "$@"
cd "$(dirname "$0")/../../.."
. cluster-tests/rigs/common/manual-blocks.sh
manual=$PWD/src/docs/repair/outages.md section='Decrypt without a quorum'
DEV_CLUSTER_CONFIG="$(commands "$manual" "$section" yaml | sed 1d)
"
export DEV_CLUSTER_CONFIG
. cluster-tests/rigs/object-store/setup.sh

step "objects are written with three keys"
"$kes" key create minio-other minio-disabled
start_store
mc mb kes/bucket
for number in {1..20}; do
    mc pipe "kes/bucket/default-$number" <<<"default-$number" >/dev/null
    mc pipe --enc-kms kes/bucket=minio-other "kes/bucket/other-$number" <<<"other-$number" >/dev/null
done
mc pipe --enc-kms kes/bucket=minio-disabled kes/bucket/disabled <<<disabled >/dev/null
ciphertext=$("$kes" key dek minio-disabled | jq -r .ciphertext)
"$kes" key disable minio-disabled
read -ra line < <(commands "$manual" "$section")
"$kes" "${line[@]:1}"

step "everything is killed, and one node returns"
kill -9 "$store" "${nodes[@]}"
wait "$store" "${nodes[@]}" 2>/dev/null || true
start_node 2
retry 120 mentions 'decrypt only' "$kes" status --server "$(node_url 2)"
start_store
for name in {default,other}-{1..20}; do
    [ "$(mc cat "kes/bucket/$name")" = "$name" ] || fail "$name is not what it was"
done
curl --silent --show-error --fail "http://127.0.0.1:$((first + 5))/minio/health/ready"
mc pipe kes/bucket/during-the-outage <<<new >/dev/null
for name in minio-disabled unknown; do
    mentions 'no quorum and only decrypts' "$kes" key decrypt --server "$(node_url 2)" "$name" "$ciphertext"
done

step "the other nodes return"
start_node 1
start_node 3
until_ready 1 2 3
stop "${nodes[2]}"
[ "$(mc cat kes/bucket/during-the-outage)" = new ] || fail "the new object is not what it was"
echo "the object store has read every object with one node of three"
