#!/usr/bin/env bash
# Tests the Vault transit API with the command line and the agent of OpenBao, with the commands of its tutorials.
# Usage: scripts/front-ends/bao-cli.sh KES BAO
set -euo pipefail
[ -n "${KES_ISOLATED:-}" ] || exec "$(dirname "$0")/../isolate.sh" --loopback bash "$0" "$@"
cd "$(dirname "$0")/../.."
kes=$(realpath "$1") program=$(realpath "$2")

export DEV_CLUSTER_CONFIG=$'transit:\n  enabled: true\n'
. scripts/front-ends/cluster.sh
# `bao login` stores its token in the home directory.
bao() { env -i HOME="$work" BAO_ADDR="${address:-$second}" BAO_CACERT="$SSL_CERT_FILE" ${token:+BAO_TOKEN="$token"} "$program" "$@"; }
rejects() { # MESSAGE ARGUMENT...
    local output
    if output=$(bao "${@:2}" 2>&1) || [[ $output != *"$1"* ]]; then
        echo "bao ${*:2} was not rejected with '$1': $output" >&2
        exit 1
    fi
}
plaintext=$(base64 <<<"4111 1111 1111 1111")
decrypts() { [ "$(bao write -field=plaintext transit/decrypt/orders ciphertext="$1")" = "$plaintext" ]; }

bao status
bao login -no-print - <<<"$KES_API_KEY"
bao secrets list | grep '^transit/'
bao write -f transit/keys/orders
bao write transit/keys/orders/config deletion_allowed=true auto_rotate_period=720h min_decryption_version=1
old=$(bao write -field=ciphertext transit/encrypt/orders plaintext="$plaintext")
bao write -f transit/keys/orders/rotate
new=$(bao write -field=ciphertext transit/rewrap/orders ciphertext="$old")
[[ $new == vault:v2:* ]]
decrypts "$old"
address=https://127.0.0.1:$((first + 20)) decrypts "$new"
bao write -field=ciphertext transit/datakey/plaintext/orders bits=512
bao write -format=json transit/decrypt/orders - <<<"{\"batch_input\": [{\"ciphertext\": \"$new\"}]}" | grep -F "$plaintext"
bao list transit/keys | grep -x orders
rejects "response wrapping is not supported" write -wrap-ttl=5m -f transit/datakey/plaintext/orders
rejects "no handler for route" write secret/a b=c
rejects "'policies' is not supported" token create -policy=other

# A client with a policy for one key, and a child token of that client.
key=$("$kes" identity 2>/dev/null)
"$kes" policy create orders - <<<'{"allow": ["/v1/key/decrypt/orders"]}'
"$kes" policy assign orders "$("$kes" identity of "$key")"
child=$(token=$key bao token create -ttl=20m -field=token)
token=$child bao token lookup | grep '^expire_time *20'
token=$child decrypts "$new"
token=$child rejects "permission denied" write transit/encrypt/orders plaintext="$plaintext"

# The agent reads the token of `bao login`, and adds it to the requests of its clients.
agent=127.0.0.1:$((first + 25))
cat >"$work/agent.hcl" <<END
vault {
  address = "$second"
  ca_cert = "$SSL_CERT_FILE"
}
auto_auth {
  method "token_file" {
    config = { token_file_path = "$work/.vault-token" }
  }
}
api_proxy {
  use_auto_auth_token = "force"
}
listener "tcp" {
  address     = "$agent"
  tls_disable = true
}
END
env -i HOME="$work" "$program" agent -config="$work/agent.hcl" >"$work/agent.log" 2>&1 &
pids+=($!)
$kill_node
for attempt in $(seq 100); do
    ! address=http://$agent token=none decrypts "$new" 2>/dev/null || break
    [ "$attempt" -lt 100 ] || { cat "$work/agent.log" >&2; exit 1; }
    sleep 0.1
done
echo "the command line and the agent work"
