#!/usr/bin/env bash
# Tests the Vault transit API with hvac and the AWS KMS API with boto3, while the key is rotated repeatedly and one of
# three nodes is killed.
# Usage: cluster-tests/rigs/clients/libraries.sh KES
# Needs Python with both libraries. PYTHON selects the interpreter.
set -euo pipefail
[ -n "${KES_ISOLATED:-}" ] || exec "$(dirname "$0")/../../../scripts/testing/isolate.sh" bash "$0" "$@"
cd "$(dirname "$0")/../../.."
kes=$(realpath "$1") python=${PYTHON:-python3}

export DEV_CLUSTER_CONFIG=$'transit:\n  enabled: true\naws_kms:\n  enabled: true\n'
. cluster-tests/rigs/clients/cluster.sh
"$kes" key create library
while sleep 0.2; do "$kes" key rotate library >/dev/null || true; done &
eval "$(aws_credentials | sed 's/^/export /')"
"$python" cluster-tests/rigs/clients/libraries.py "$second" "kill -9 ${nodes[1]}"
"$kes" key info library | tail -3
