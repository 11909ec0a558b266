#!/usr/bin/env bash
# Tests the Vault transit API or the AWS KMS API with SOPS.
# Usage: cluster-tests/rigs/clients/sops.sh KES CLIENTS transit|aws
set -euo pipefail
# shellcheck source=cluster-tests/rigs/clients/steps.sh
. "$(dirname "$0")/steps.sh"

case ${3:-} in
transit)
    key_option() { echo "--hc-vault-transit=$KES_SERVER/v1/transit/keys/$1"; }
    denied="permission denied"
    ;;
aws)
    key_option() { echo "--kms=$(key_arn "$1")"; }
    denied=AccessDeniedException
    ;;
*) fail "name an API: transit or aws" ;;
esac
echo "card: $secret" >plain.yaml
# SOPS wraps its error messages, so join their lines.
sops() { { client sops "$@" 2>&1 >&3 | tr -s ' |\n' ' ' >&2; } 3>&1; }
encrypt() { sops encrypt "$(key_option "$1")" plain.yaml >"$2.yaml"; }
decrypt() {
    # SOPS ignores VAULT_ADDR and uses the address in the file. In production, that is a name for all nodes.
    sed -i "s|vault_address: .*|vault_address: $KES_SERVER|" "$2.yaml"
    sops decrypt --extract '["card"]' "$2.yaml"
}

step "tutorial"
"$kes" key create orders other
if [ "$3" = transit ]; then
    environment+=(VAULT_TOKEN=) # use the token that `bao login` stores in the home directory
    client bao login -no-print - <<<"$KES_API_KEY"
fi
encrypt orders file
prints '^card: ENC\[' cat file.yaml
sops set file.yaml '["owner"]' '"Ada"'
sops rotate --in-place file.yaml
prints "^Ada $secret\$" sops exec-env file.yaml 'echo "$owner $card"'

common_steps orders other "$denied" encrypt decrypt
