#!/usr/bin/env bash
# Migrates the keys of a three-node cluster to OpenBao and back, while an object store reads and writes objects with them.
# Usage: cluster-tests/rigs/object-store/migration.sh KES MINIO MC BAO [KEYS]
set -euo pipefail
[ -n "${KES_ISOLATED:-}" ] || exec "$(dirname "$0")/../../../scripts/testing/isolate.sh" --loopback bash "$0" "$@"
cd "$(dirname "$0")/../../.."
. cluster-tests/rigs/object-store/setup.sh
bao=$(realpath "$4") keys=${5:-10000}

export BAO_ADDR=http://127.0.0.1:$((first + 6)) BAO_TOKEN=root
start_openbao "$bao" $((first + 6))
"$bao" secrets enable -path=kv -version=2 kv
"$bao" auth enable approle
sed -n '/^```hcl/,/^```/{/^path "kv/p}' src/docs/deploy/keystores.md | "$bao" policy write kes -
"$bao" write auth/approle/role/kes token_policies=kes token_ttl=20m
keystore="keystore:
  vault:
    endpoint: $BAO_ADDR
    version: v2
    prefix: kes
    approle:
      id: $("$bao" read -field=role_id auth/approle/role/kes/role-id)
      secret: $("$bao" write -f -field=secret_id auth/approle/role/kes/secret-id)
"

for node in 1 2 3; do cp "$work/nodes/node$node.yml" "$work/nodes/plain$node.yml"; done
seq -f 'minio-%.0f' 0 $((keys - 1)) | xargs -P 8 -n 100 "$kes" key create
start_store
mc mb kes/bucket
mc anonymous set public kes/bucket # so that clients don't have to sign requests

reloads() { grep -c 'SIGHUP signal completed' "$work/node$1.log" || true; }
has_reloaded() { [ "$(reloads "$1")" -gt "$2" ]; }
configure() { # TEXT: appends it to the original configuration of each node, which ends with the section `cluster`
    local node before
    for node in 1 2 3; do
        before=$(reloads "$node")
        { cat "$work/nodes/plain$node.yml"; printf '%s' "$1"; } >"$work/nodes/node$node.yml"
        kill -HUP "${nodes[$node]}"
        retry 120 has_reloaded "$node" "$before"
    done
}
migration_step() { "$kes" cluster status --json | python3 -c 'import json, sys; print(json.load(sys.stdin).get("migration", {}).get("step"))'; }
migrate() { # DIRECTION TEXT: TEXT is the configuration afterwards
    local began=$SECONDS
    configure "  migrate: true"$'\n'"$keystore"
    "$kes" cluster migrate "$1"
    until [ "$(migration_step)" = complete ]; do
        [ $((SECONDS - began)) -lt 1200 ] || { echo "$1 does not complete" >&2; exit 1; }
        sleep 1
    done
    # With many keys, the command returns before the comparison has ended.
    "$kes" cluster migrate cut-over || retry 300 is_over
    configure "$2"
    echo "$1: $("$kes" key ls | wc -l) keys in $((SECONDS - began)) s"
}
is_over() { [ "$(migration_step)" = None ]; }

LOAD_KEYS=$keys python3 cluster-tests/rigs/object-store/load.py "http://127.0.0.1:$((first + 5))/bucket" 0 15 "both migrations" >"$work/load" 2>&1 &
load=$!
retry 120 grep -q . "$work/load"
migrate to-keystore "$keystore"
migrate into-cluster ""
kill "$load"
failed=0
wait "$load" || failed=1
cat "$work/load"
exit "$failed"
