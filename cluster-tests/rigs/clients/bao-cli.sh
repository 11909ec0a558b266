#!/usr/bin/env bash
# Tests the Vault transit API with the command line and the agent of OpenBao, with the commands of its tutorials.
# Usage: cluster-tests/rigs/clients/bao-cli.sh KES BAO
set -euo pipefail
# shellcheck source=cluster-tests/rigs/clients/steps.sh
. "$(dirname "$0")/steps.sh"

program=$clients # the second argument
bao() { client "$program" "$@"; }
plaintext=$(base64 <<<"$secret")
encrypt() { bao write -field=ciphertext "transit/encrypt/$1" plaintext="$plaintext" >"$2"; }
rotate() { bao write -f "transit/keys/$1/rotate"; }
log_in() {
    environment+=(VAULT_TOKEN=) # use the token that `bao login` stores in the home directory
    bao login -no-print - <<<"$api_key"
}

step "tutorial"
bao status
log_in
prints '^transit/' bao secrets list
bao write -f transit/keys/cards
bao write transit/keys/cards/config deletion_allowed=false auto_rotate_period=720h min_decryption_version=1
encrypt cards card
rotate cards
bao write -field=ciphertext transit/rewrap/cards ciphertext=@card >rewrapped
prints '^vault:v2:' cat rewrapped
prints '^vault:v2:' bao write -field=ciphertext transit/datakey/plaintext/cards bits=512
prints "$plaintext" bao write -format=json transit/decrypt/cards - <<<"{\"batch_input\": [{\"ciphertext\": \"$(cat rewrapped)\"}]}"
hmac=$(bao write -field=hmac transit/hmac/cards input="$plaintext")
prints '^true$' bao write -field=valid transit/verify/cards input="$plaintext" hmac="$hmac"
prints '^false$' bao write -field=valid transit/verify/cards input=AAAA hmac="$hmac"
prints "^$(sha512sum <<<"$secret" | cut -d ' ' -f 1)$" bao write -field=sum transit/hash/sha2-512 input="$plaintext"
prints '^[0-9a-f]*$' bao write -field=random_bytes transit/random/16 format=hex
prints '^cards$' bao list transit/keys
rejects "response wrapping is not supported" bao write -wrap-ttl=5m -f transit/datakey/plaintext/cards
rejects "no handler for route" bao write secret/a b=c
rejects "'policies' is not supported" bao token create -policy=other
rejects "deletion is not allowed" bao delete transit/keys/cards
bao write transit/keys/cards/config deletion_allowed=true
bao delete transit/keys/cards
rejects "No value found" bao read transit/keys/cards

# In the common steps, `bao` encrypts at a node, and decrypts through an agent that adds the token of `bao login`.
agent=127.0.0.1:$((first + 25))
cat >agent.hcl <<END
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
through_agent() { client env VAULT_ADDR="http://$agent" VAULT_TOKEN=none "$program" "$@"; }
decrypt() { through_agent write -field=plaintext "transit/decrypt/$1" ciphertext="@$2" | base64 -d; }
reconnect() {
    connect "$@"
    log_in
    daemon agent "$program" agent -config=agent.hcl
    wait_for is_listening "${agent#*:}"
    wait_for through_agent token lookup >/dev/null
}
bao write -f transit/keys/orders.eu
bao write -f transit/keys/other
common_steps orders.eu other "permission denied" encrypt decrypt

step "a child token has the rights of its parent"
parent=$(api_key_for orders.eu decrypt)
connect 2 "$parent"
environment+=(VAULT_TOKEN="$(bao token create -ttl=20m -field=token)")
prints '^expire_time *20' bao token lookup
prints "$plaintext" bao write transit/decrypt/orders.eu ciphertext=@new
rejects "permission denied" encrypt orders.eu denied
