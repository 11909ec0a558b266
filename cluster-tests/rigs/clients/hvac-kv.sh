#!/usr/bin/env bash
# Tests the KV API with hvac, also while the leader is killed.
# Usage: cluster-tests/rigs/clients/hvac-kv.sh KES CLIENTS
set -euo pipefail
# shellcheck source=cluster-tests/rigs/clients/steps.sh
. "$(dirname "$0")/steps.sh"

hvac() { client python "$here/python/with_hvac_kv.py" "$@" <<<"$secret"; }

enable_kv secret
"$kes" access grant app --kv 'secret/app/*' >/dev/null
find_leader
connect "$follower" "$(cat app-access/apikey)"

step "a policy for one folder"
hvac create app/disk
rejects Forbidden hvac create other

step "no request fails when the leader is killed"
kill_node "$leader"
hvac change app/disk

step "the former leader has all changes after a restart of all nodes"
start_cluster
connect "$leader" "$api_key"
hvac check_and_delete app/disk
