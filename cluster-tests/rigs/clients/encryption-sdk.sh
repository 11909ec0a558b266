#!/usr/bin/env bash
# Tests the AWS KMS API with the AWS Encryption SDK for Python.
# Usage: cluster-tests/rigs/clients/encryption-sdk.sh KES CLIENTS
set -euo pipefail
# shellcheck source=cluster-tests/rigs/clients/steps.sh
. "$(dirname "$0")/steps.sh"

sdk() { client python "$here/python/with_encryption_sdk.py" "$1" "$(key_arn "$2")"; }
encrypt() { sdk encrypt "$1" <<<"$secret" >"$2"; }
decrypt() { sdk decrypt "$1" <"$2"; }

step "tutorial"
"$kes" key create orders other
encrypt orders message
decrypts orders message
prints "^$secret\$" sdk discover orders <message
disabled="ciphertext is not authentic" # the SDK omits the type of this error
common_steps orders other AccessDeniedException generate decrypt
