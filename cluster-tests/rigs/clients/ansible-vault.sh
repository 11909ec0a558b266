#!/usr/bin/env bash
# Tests the Vault transit API with the Ansible collection community.hashi_vault.
# Usage: cluster-tests/rigs/clients/ansible-vault.sh KES CLIENTS
set -euo pipefail
# shellcheck source=cluster-tests/rigs/clients/steps.sh
. "$(dirname "$0")/steps.sh"

# shellcheck source=cluster-tests/rigs/clients/ansible.sh
. "$here/ansible.sh"
vault=community.hashi_vault
write() { module $vault.vault_write "{\"url\": \"$KES_SERVER\", \"path\": \"transit/$1\", \"data\": {${2:-}}}"; }
encrypt() { write "encrypt/$1" "\"plaintext\": \"$(base64 <<<"$secret")\"" | jq -er .data.data.ciphertext >"$2"; }
decrypt() { write "decrypt/$1" "\"ciphertext\": \"$(cat "$2")\"" | jq -er .data.data.plaintext | base64 -d; }
rotate() { write "keys/$1/rotate"; }

step "tutorial"
url="url=$KES_SERVER"
write keys/orders
write keys/other '"auto_rotate_period": "24h"'
returns '.data.data.auto_rotate_period == 86400' $vault.vault_read "$url path=transit/keys/other token_validate=true"
returns '.data.data.keys | index("orders")' $vault.vault_list "$url path=transit/keys"
returns '.login.auth.client_token | length > 0' $vault.vault_login \
    "$url auth_method=approle role_id=$("$kes" identity of "$KES_API_KEY") secret_id=$KES_API_KEY"
returns '.login.auth.lease_duration == 600' $vault.vault_token_create "$url ttl=10m"
returns '.msg == "orders"' debug "msg={{ lookup('$vault.hashi_vault', 'transit/keys/orders:name', url='$KES_SERVER') }}"

common_steps orders other "Permission Denied" encrypt decrypt
