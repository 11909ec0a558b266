#!/usr/bin/env bash
# Moves SeaweedFS and many other keys from a real OpenBao to three nodes, with the commands and the policy of the manual.
# Usage: cluster-tests/rigs/clients/from-vault.sh KES BAO WEED [KEYS]
# WEED and PYTHON are those of seaweedfs.sh. KEYS is the number of other keys, by default 100.
set -euo pipefail
[ $# -ge 3 ] || { sed -n 's/^# Usage/Usage/p' "$0" >&2 && exit 2; }
weed=$(realpath "$3") count=${4:-100}
# shellcheck source=cluster-tests/rigs/clients/steps.sh
. "$(dirname "$0")/steps.sh"
# shellcheck source=cluster-tests/rigs/common/manual-blocks.sh
. "$here/../common/manual-blocks.sh"
manual=$checkout/src/docs/deploy/from-vault.md source=http://127.0.0.1:8200
bao() { client env VAULT_ADDR=$source VAULT_TOKEN=root "$clients" "$@"; }
# Sends a line to with_seaweedfs.py, and prints its result.
seaweedfs() { echo "$*" >&"${store[1]}" && read -r -t 300 -u "${store[0]}" && echo "$REPLY"; }

step "SeaweedFS writes objects with OpenBao, across a rotation"
start_openbao "$clients" 8200
wait_for bao secrets enable transit
bao write -f transit/keys/objects >/dev/null
client curl --silent --fail --fail-early -H 'X-Vault-Token: root' -d '{}' "$source/v1/transit/keys/key-[1-$count]" >/dev/null
python=$(command -v "${PYTHON:-python3}")
coproc store { exec env -i HOME="$work" AWS_EC2_METADATA_DISABLED=true "$python" -B "$here/python/with_seaweedfs.py" "$weed"; }
seaweedfs start $source root "$SSL_CERT_FILE"
seaweedfs write
bao write -f transit/keys/objects/rotate >/dev/null
seaweedfs write

step "the copy is killed, and repeated"
commands "$manual" Prepare hcl | bao policy write mover -
unset "${!BAO_@}" "${!VAULT_@}"
VAULT_TOKEN=$(bao token create -policy=mover -field=token)
export VAULT_TOKEN
mapfile -t lines < <(commands "$manual" Copy | sed "s|^kes ||; s|https://vault.example.org:8200|$source|")
read -ra dry_run <<<"${lines[0]}"
read -ra copy <<<"${lines[1]}"
prints "^Keys: $((count + 1)) would be" "$kes" "${dry_run[@]}"
began=$SECONDS
exec {progress}< <(exec "$kes" "${copy[@]}")
grep -m 1 "^\[$((count / 4))/" <&"$progress"
kill -9 $!
"$kes" "${copy[@]}" | tail -n 1 | grep -E 'already copied, [0-9]+ copied$'
echo "both runs took $((SECONDS - began)) s"
prints "^Keys: $((count + 1)) already copied$" "$kes" "${copy[@]}"

step "without OpenBao, SeaweedFS reads all objects and writes new ones"
stop "$openbao"
restricted=$(api_key_for objects encrypt decrypt)
for _ in 1 2; do
    seaweedfs start "$second" "$restricted" "$SSL_CERT_FILE"
    seaweedfs read
    seaweedfs write
done
