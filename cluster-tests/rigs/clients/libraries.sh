#!/usr/bin/env bash
# Tests the Vault transit API with hvac and the AWS KMS API with boto3, while the key is rotated repeatedly and one of
# three nodes is killed.
# Usage: cluster-tests/rigs/clients/libraries.sh KES CLIENTS
set -euo pipefail
# shellcheck source=cluster-tests/rigs/clients/steps.sh
. "$(dirname "$0")/steps.sh"

connect 2
"$kes" key create library
while sleep 0.2; do "$kes" key rotate library >/dev/null || true; done &
eval "$(aws_credentials | sed 's/^/export /')"
"$clients/python/bin/python" "$here/libraries.py" "$second" "kill -9 ${nodes[1]}"
"$kes" key info library | tail -3
