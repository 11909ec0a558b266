#!/usr/bin/env bash
# Tests the Vault transit API or the AWS KMS API with the envelope encryption of Tink for Python.
# Usage: cluster-tests/rigs/clients/tink.sh KES CLIENTS transit|aws
set -euo pipefail
# shellcheck source=cluster-tests/rigs/clients/steps.sh
. "$(dirname "$0")/steps.sh"

case ${3:-} in
transit)
    key_uri() { echo "transit/keys/$1"; }
    denied="permission denied"
    ;;
aws)
    key_uri() { echo "aws-kms://$(key_arn "$1")"; }
    denied=AccessDeniedException
    ;;
*) fail "name an API: transit or aws" ;;
esac
tink() { client python "$here/python/with_tink.py" "$1" "$(key_uri "$2")"; }
encrypt() { tink encrypt "$1" <<<"$secret" >"$2"; }
decrypt() { tink decrypt "$1" <"$2"; }

step "tutorial"
"$kes" key create orders other
prints "^$secret\$" tink encrypted_keyset orders <<<"$secret"
common_steps orders other "$denied" encrypt decrypt
