#!/usr/bin/env bash
# Uses the Vault transit and the AWS KMS API by the libraries hvac and boto3, while the key is rotated again and again and one
# of three nodes is killed: scripts/front-ends/libraries.sh KES
# Needs Python with both libraries, as the variable PYTHON names it.
set -euo pipefail
[ -n "${KES_ISOLATED:-}" ] || exec "$(dirname "$0")/../isolate.sh" bash "$0" "$@"
cd "$(dirname "$0")/../.."
kes=$(realpath "$1") python=${PYTHON:-python3}

export DEV_CLUSTER_CONFIG=$'transit:\n  enabled: true\naws_kms:\n  enabled: true\n'
. scripts/front-ends/cluster.sh
"$kes" key create library
while sleep 0.2; do "$kes" key rotate library >/dev/null || true; done &
pids+=($!)
eval "$(aws_credentials | sed 's/^/export /')"
"$python" scripts/front-ends/libraries.py "$second" "$kill_node"
"$kes" key info library | tail -3
