#!/usr/bin/env bash
# Tests the KV API with the `kv` commands of OpenBao, also while the leader is killed.
# Usage: cluster-tests/rigs/clients/bao-kv.sh KES BAO
set -euo pipefail
# shellcheck source=cluster-tests/rigs/clients/steps.sh
. "$(dirname "$0")/steps.sh"

program=$clients # the second argument
# Disable retries, which would hide a failed request.
bao() { client env VAULT_MAX_RETRIES=0 "$program" "$@"; }
kv() { bao kv "$1" -mount=secret "${@:2}"; }
holds() { prints "^$1\$" kv get -field=key "${@:2}" app/disk; } # VALUE [OPTION]
# Checks the JSON output of a command with a jq expression.
satisfies() { prints '^true$' jq "$1" <<<"$(bao kv "${@:2:$#-2}" -format=json "${!#}")"; } # EXPRESSION COMMAND... PATH

enable_kv secret
kv put other key=other >/dev/null
"$kes" access grant app --kv 'secret/app/*' >/dev/null
find_leader
connect "$follower" "$(cat app-access/apikey)"

step "versions, and check-and-set"
prints '^secret/ +kv' bao secrets list
rejects 'No value found' kv get app/disk
prints '^version +1$' kv put -cas=0 app/disk key=one
rejects 'check-and-set parameter did not match' kv put -cas=0 app/disk key=lost
prints '^version +2$' bao kv put -cas=1 secret/app/disk key=two
holds two
holds one -version=1
rejects 'No value found' kv get -version=3 app/disk
kv put app/disk/spare - <<<'{"nested": {"list": [1, "ä"]}}' >/dev/null
satisfies '.data.data.nested.list == [1, "ä"]' get secret/app/disk/spare
satisfies '. == ["disk", "disk/"]' list secret/app

step "a policy for one folder"
rejects 'permission denied' kv get other
rejects 'permission denied' kv put other key=denied
rejects 'permission denied' kv delete other
rejects 'permission denied' bao kv list secret

step "no request fails when the leader is killed"
kill_node "$leader"
holds two
prints '^version +3$' kv patch app/disk owner=osd
satisfies '.data.data == {key: "two", owner: "osd"}' get secret/app/disk

step "deleted and destroyed versions"
kv delete app/disk
satisfies '.data | .data == null and .metadata.version == 3 and .metadata.deletion_time != ""' get secret/app/disk
kv undelete -versions=3 app/disk
holds two
prints '^version +4$' kv rollback -version=1 app/disk
kv delete -versions=1,2 app/disk
kv destroy -versions=2 app/disk
kv undelete -versions=1,2 app/disk
rejects 'destroyed|deleted' kv rollback -version=2 app/disk

step "the former leader has all changes after a restart of all nodes"
start_cluster
connect "$leader" "$api_key"
holds one
holds one -version=1
satisfies '.data | .current_version == 4 and [.versions[].destroyed] == [false, true, false, false]' metadata get secret/app/disk
prints '^current_version +4$' bao kv metadata get secret/app/disk
rejects 'Code: 405' bao kv metadata put -max-versions=2 secret/app/disk

step "the admin restores a deleted secret"
bao kv metadata delete secret/app/disk
rejects 'No value found' kv get app/disk
satisfies '. == ["disk/"]' list secret/app
prints secret/app/disk "$kes" kv ls --deleted
"$kes" kv restore secret/app/disk
holds one -version=4
bao kv metadata delete secret/app/disk
prints '^version +1$' kv put -cas=0 app/disk key=new
