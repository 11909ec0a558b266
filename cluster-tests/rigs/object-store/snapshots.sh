#!/usr/bin/env bash
# Tests snapshots in a bucket of a real object store, with the settings, the policy and the commands of the manual.
# Usage: cluster-tests/rigs/object-store/snapshots.sh KES MINIO MC
set -euo pipefail
[ -n "${KES_ISOLATED:-}" ] || exec "$(dirname "$0")/../../../scripts/testing/isolate.sh" --loopback bash "$0" "$@"
cd "$(dirname "$0")/../../.."
. cluster-tests/rigs/common/manual-blocks.sh
manual=$PWD/src/docs/operate/backup.md section='Snapshots in a bucket' endpoint=http://127.0.0.1:9100
unset "${!AWS_@}"
export AWS_EC2_METADATA_DISABLED=true BACKUP_ACCESS_KEY=backup BACKUP_SECRET_KEY=backup-secret
DEV_CLUSTER_CONFIG="$(commands "$manual" "$section" yaml | sed "1d; s|https://s3.example.org:9000|$endpoint|")
    interval: 3s
    keep: 3
"
export DEV_CLUSTER_CONFIG MC_HOST_backups=http://root:root-secret@127.0.0.1:9100
. cluster-tests/rigs/object-store/setup.sh
config=$work/nodes/node1.yml

snapshot() { (cd "$work/nodes" && "$kes" cluster snapshot "$@"); }
finds() { mentions "$1" "$kes" diagnose --json; }
scheduled() { snapshot ls --config "$config" --json s3://backups/kes | jq -r "[.files[] | select(.path | contains(\"/kes-\"))] | $1"; }
has_all_keys() { [ "$(snapshot ls --json | jq .keys_without_backup)" = 0 ]; }
is_true() { [ "$(scheduled "$1")" = true ]; }
is_failing() { mentions 'kes_cluster_snapshot_failing 1' as_admin -H 'Accept: text/plain' "$(node_url 1)/v1/metrics"; }
as_admin() { curl --silent --show-error --fail --cacert "$SSL_CERT_FILE" --cert "$work/admin.crt" --key "$work/admin.key" "$@"; }
# Runs the command of the manual that has PATTERN.
follow() { # PATTERN [SED_SCRIPT]
    local line
    read -ra line < <(commands "$manual" "$section" | grep -- "$1" | sed "s|/etc/kes/config.yml|$config|; s/#.*//; ${2:-}")
    snapshot "${line[@]:3}"
}
"$kes" identity cert --key "$work/admin.key" --cert "$work/admin.crt" >/dev/null

step "the object store is down"
start_store
mc mb kes/bucket
mc pipe kes/bucket/object <<<content
retry 120 finds "snapshot_failing.*s3://backups/kes/.*failed to connect"
retry 120 is_failing
(cd "$work/nodes" && mentions "cluster.snapshots: bucket" "$kes" server --check --config node1.yml)

step "old snapshots are removed, and other objects stay"
env -i MINIO_ROOT_USER=root MINIO_ROOT_PASSWORD=root-secret MINIO_BROWSER=off MINIO_UPDATE=off MINIO_CALLHOME_ENABLE=off \
    HOME="$work" "$minio" server "$work/backups" --address 127.0.0.1:9100 >"$work/backups.log" 2>&1 &
backups=$!
retry 120 mc mb backups/backups
mc pipe backups/backups/kes/notes <<<notes
commands "$manual" "$section" json >"$work/policy.json"
mc admin policy create backups snapshots "$work/policy.json"
mc admin user add backups "$BACKUP_ACCESS_KEY" "$BACKUP_SECRET_KEY"
mc admin policy attach backups snapshots --user "$BACKUP_ACCESS_KEY"
retry 120 is_true 'any(.state == "verified")'
oldest=$(scheduled 'map(select(.state == "verified")) | last.path')
retry 120 is_true "length == 3 and all(.state == \"verified\" and .path != \"$oldest\")"
[ "$(mc cat backups/backups/kes/notes)" = notes ]
mentions "s3://backups/kes/kes-.*\.snapshot$" snapshot ls
"$kes" diagnose --bundle "$work/bundle.tar" >/dev/null || true
! search -aq "$BACKUP_SECRET_KEY" -- "$work/bundle.tar" "$work"/node?.log || fail "the secret key was written to a file"

step "a hanging store delays no request"
kill -STOP "$backups"
retry 120 is_failing
timeout 20 "$kes" key create during-the-outage
timeout 20 "$kes" key dek during-the-outage >"$work/dek.json"
kill -CONT "$backups"
retry 120 has_all_keys

step "a snapshot is saved by hand"
follow ' save '
mentions 'exists, and was not replaced' follow ' save '
follow ' save ' 's/ save / save --force /'
mentions 'before-upgrade$' follow ' ls '
mentions 'no such object' snapshot show --config "$config" s3://backups/kes/missing
mentions 'is a folder' snapshot show --config "$config" s3://backups/kes/
mentions 'no object store specified' snapshot ls s3://backups/kes
mentions 'AccessDenied' snapshot save --config "$config" s3://backups/elsewhere
mentions 'is a folder' snapshot save --force --config "$config" s3://backups/kes
odd='s3://backups/kes/a b+c&ä%2F'
snapshot save --config "$config" "$odd"
AWS_ENDPOINT_URL=$endpoint AWS_ACCESS_KEY_ID=$BACKUP_ACCESS_KEY AWS_SECRET_ACCESS_KEY=$BACKUP_SECRET_KEY \
    mentions 'enabled.*during-the-outage' snapshot show --key root.key "$odd"
mentions '"same"' snapshot merge --dry-run --config "$config" "$odd"

step "a store that gets its keys from the cluster"
mc mb kes/dependent
AWS_ENDPOINT_URL=http://127.0.0.1:$((first + 5)) AWS_ACCESS_KEY_ID=admin AWS_SECRET_ACCESS_KEY=$password \
    mentions "WARNING.*'minio-default', which is a key of this cluster" snapshot save s3://dependent/snapshot

step "a snapshot of several parts is restored after all disks are lost"
stop "$store"
jq -n '{allow: [range(170) | "/v1/key/describe/\("k" * 60)\(.)"]}' >"$work/large.json"
as_admin --fail-early --data-binary "@$work/large.json" "$(node_url 1)/v1/policy/write/large-[1-700]"
"$kes" key create last
retry 120 has_all_keys
"$kes" backup "$work/copies"
mentions 'Policies  *70[0-9]' "$kes" backup --check "$work/copies" --root-key "$work/nodes/root.key"
stop_cluster
rm -r "$work"/nodes/data?
latest=$(scheduled 'map(select(.state == "verified")) | first | select(.bytes > 8 * 1024 * 1024).path')
mentions 'enabled.*last' follow ' show ' "s|s3://.*|$latest|"
# The snapshots in the bucket keep the empty nodes from forming a cluster by themselves.
for node in 1 2 3; do start_node "$node"; done
retry 120 "$kes" cluster bootstrap
until_ready 1 2 3
follow ' restore ' "s|s3://.*|$latest|"
"$kes" key decrypt during-the-outage "$(jq -r .ciphertext "$work/dek.json")" | grep -qF "$(jq -r .plaintext "$work/dek.json")"
start_store
[ "$(mc cat kes/bucket/object)" = content ] || fail "the object is not what it was"
echo "the new cluster has decrypted the object"
