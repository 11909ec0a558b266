#!/usr/bin/env bash
# Follows the manual with an OpenBao that has data: the migration from its former seal, the retirement of a key version,
# and the restore of older snapshots.
# Usage: cluster-tests/rigs/clients/openbao-seal.sh KES BAO shamir|transit SERVERS
# `transit` is the auto-unseal by another OpenBao. SERVERS is 1, or 3 for a cluster with two standbys.
set -euo pipefail
# shellcheck source=cluster-tests/rigs/clients/steps.sh
. "$(dirname "$0")/steps.sh"
: "${KES_ISOLATED:?}"
# shellcheck source=cluster-tests/rigs/common/manual-blocks.sh
. "$here/../common/manual-blocks.sh"
former=${3:?name the former seal} count=${4:?give the number of servers}
mapfile -t servers < <(seq "$count")
# Number of a separate server, which restores snapshots.
spare=9
block() { commands "$checkout/src/docs/connect/vault-transit.md" 'Unseal OpenBao' "$@"; } # LANGUAGE NUMBER

# Give the servers no VAULT_ variables: they would complete the seal's settings.
environment=(PATH="$work/commands:/usr/bin:/bin" HOME="$work") token=''
add_command bao "$clients"
address() { echo "http://127.0.0.1:$((8200 + 10 * $1))"; } # SERVER
bao() { client env BAO_ADDR="$(address "$1")" BAO_TOKEN="$token" bao "${@:2}"; } # SERVER ARGUMENT...
get() { client curl --silent --show-error --fail-with-body "$(address "$1")/v1/sys/$2"; } # SERVER PATH
has_status() { get "$1" seal-status | jq -e "$2" >/dev/null; } # SERVER CONDITION
# Does not use the seal's status, which fails at a standby during the migration from key shares.
is_active() { get "$1" leader | jq -e .is_self >/dev/null; } # SERVER
until_unsealed() { retry 180 has_status "$1" '.sealed == false and (.migration | not)'; } # SERVER
find_active() {
    local server
    for server in "${servers[@]}"; do
        if is_active "$server"; then echo "$server" && return; fi
    done
    return 1
}

# Starts or restarts a server, with the seal blocks of the FILEs.
start() { # SERVER FILE...
    mkdir -p "bao$1"
    cat - "${@:2}" >"bao$1.hcl" <<END
storage "raft" {
  path    = "$work/bao$1"
  node_id = "bao$1"
  performance_multiplier = 2
}
api_addr     = "$(address "$1")"
cluster_addr = "http://127.0.0.1:$((8201 + 10 * $1))"
listener "tcp" {
  address     = "127.0.0.1:$((8200 + 10 * $1))"
  tls_disable = true
}
END
    daemon "bao$1" bao server "-config=bao$1.hcl"
    retry 180 has_status "$1" .type
}
# Prints as many unseal or recovery keys as the threshold requires.
keys_of() { jq -r '(.unseal_keys_b64 + .recovery_keys_b64)[:2][]' "$1"; } # OUTPUT-OF-INIT
unseal() { # SERVER OUTPUT-OF-INIT
    local key
    if has_status "$1" '.type == "shamir"'; then
        for key in $(keys_of "$2"); do bao "$1" operator unseal "$key" >/dev/null; done
    fi
    until_unsealed "$1"
}
initialize() { # SERVER FILE
    local options=(-recovery-shares=3 -recovery-threshold=2)
    ! has_status "$1" '.type == "shamir"' || options=(-key-shares=3 -key-threshold=2)
    bao "$1" operator init -format=json "${options[@]}" >"$2"
    token=$(jq -r .root_token "$2")
    unseal "$1" "$2"
    retry 180 is_active "$1"
}
# Runs the page's command with each key. The command takes a key as its argument, or else from a terminal.
migrate() { # SERVER
    local key
    for key in $(keys_of init.json); do
        paste_as_client bash "$(block sh 1 | sed "s|https://bao1.example.org:8200|$(address "$1")|") $key" >/dev/null
    done
}
# Returns whether every server is a voter, and has applied all that the active one has written.
is_replicated() {
    local active server index
    active=$(find_active) &&
        bao "$active" operator raft list-peers -format=json | jq -e "[.data.config.servers[] | select(.voter)] | length == $count" &&
        index=$(get "$active" leader | jq -e .raft_committed_index) || return
    for server in "${servers[@]}"; do get "$server" leader | jq -e ".raft_applied_index >= $index" || return; done
}
restart_with_new_seal() { # SERVER...
    local server
    for server; do
        start "$server" new.hcl
        until_unsealed "$server"
        retry 180 is_replicated
    done
}
reads() { retry 180 prints "^$3\$" bao "$1" kv get -field=card "secret/$2"; } # SERVER NAME VALUE
save() { bao "$(wait_for find_active)" operator raft snapshot save "$1"; } # FILE
# Replaces the spare server by an empty one with the seal block of FILE.
new_spare() { # FILE
    [ -z "${daemons[bao$spare]:-}" ] || stop "${daemons[bao$spare]}"
    rm -rf "bao$spare"
    start $spare "$1"
    initialize $spare spare.json
}
force_restore() { # SNAPSHOT
    bao $spare operator raft snapshot restore -force "$1"
    token=$(jq -r .root_token init.json)
}
until_spare_is_sealed() { retry 180 has_status $spare .sealed; }

step "OpenBao has data under its former seal"
case $former in
shamir) : >former.hcl ;;
transit)
    start_openbao "$clients" 8200
    token=root
    bao 0 secrets enable transit
    bao 0 write -f transit/keys/former >/dev/null
    printf '%s\n' 'seal "transit" {' "address = \"$(address 0)\"" 'token = "root"' 'key_name = "former"' 'mount_path = "transit/"' '}' \
        >former.hcl
    ;;
*) fail "no such seal: $former" ;;
esac
start 1 former.hcl
initialize 1 init.json
standbys=("${servers[@]:1}")
for server in "${standbys[@]}"; do
    start "$server" former.hcl
    bao "$server" operator raft join "$(address 1)"
    unseal "$server" init.json
done
retry 180 is_replicated
bao 1 secrets enable -path=secret kv
bao 1 kv put secret/old card="$secret"
save former-seal.snapshot

step "the migration"
"$kes" key create unseal
restricted=$(api_key_for unseal encrypt decrypt)
block hcl 1 | sed "s|https://kes.example.org:7373|$second|; s|kes:v1:…|$restricted|; s|/etc/openbao/kes-ca.pem|$SSL_CERT_FILE|" >new.hcl
block hcl 2 >disabled
sed '/^seal/r disabled' former.hcl >disabled.hcl
prints '^1$' find_active
for server in "${standbys[@]:-1}"; do
    start "$server" disabled.hcl new.hcl
    has_status "$server" '.sealed and .migration'
    migrate "$server"
    retry 180 is_replicated
done
[ "$count" = 1 ] || bao 1 operator step-down
retry 180 grep 'seal migration complete' bao?.log
retry 180 is_replicated

step "without the former seal, OpenBao reads the old data, and new data is nowhere on the disk"
if [ "$former" = transit ]; then
    # Disable the former key's version. Stopping its OpenBao would lose the key, which the last step needs.
    token=root bao 0 write -f transit/keys/former/rotate >/dev/null
    token=root bao 0 write transit/keys/former/config min_decryption_version=2 >/dev/null
fi
restart_with_new_seal "${servers[@]}"
for server in "${servers[@]}"; do reads "$server" old "$secret"; done
bao "$(wait_for find_active)" kv put secret/new-entry card=secret-marker
retry 180 is_replicated
for server in "${servers[@]}"; do
    grep -rqaF new-entry "bao$server" || fail "server $server has not stored the entry"
    ! search -qaF secret-marker -- "bao$server" || fail "server $server has stored plain text"
done

step "a server stays sealed if the old version is retired before a restart"
save version-1.snapshot
"$kes" key rotate unseal
"$kes" key version disable unseal 1
server=$(($(wait_for find_active) % count + 1))
start "$server" new.hcl
retry 180 grep -E "$disabled" "bao$server.log"
has_status "$server" .sealed
"$kes" key version enable unseal 1
until_unsealed "$server"
retry 180 is_replicated

step "after a rotation and a restart of the active server, the older versions can be retired"
"$kes" key rotate unseal
restart_with_new_seal "$(wait_for find_active)"
for version in 1 2; do "$kes" key version disable unseal $version; done
restart_with_new_seal "${servers[@]}"
reads 1 old "$secret"
reads 1 new-entry secret-marker

step "the former keys are the recovery keys"
server=$(wait_for find_active)
bao "$server" operator seal
for key in $(keys_of init.json); do bao "$server" operator unseal "$key" >/dev/null; done
reads "$server" old "$secret"
for server in "${servers[@]}"; do stop "${daemons[bao$server]}"; done

step "a snapshot from before the rotation needs the old version"
new_spare new.hcl
force_restore version-1.snapshot
until_spare_is_sealed
start $spare new.hcl
retry 180 grep -E "$disabled" bao$spare.log
"$kes" key version enable unseal 1
reads $spare new-entry secret-marker

step "a snapshot from before the migration needs the former seal"
rejects 'could not verify hash file' bao $spare operator raft snapshot restore former-seal.snapshot
[ "$former" != transit ] || token=root bao 0 write transit/keys/former/config min_decryption_version=1 >/dev/null
new_spare former.hcl
force_restore former-seal.snapshot
if [ "$former" = shamir ]; then
    until_spare_is_sealed
    unseal $spare init.json
fi
reads $spare old "$secret"
step "passed"
