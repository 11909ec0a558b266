#!/usr/bin/env bash
# Tests that SeaweedFS encrypts through the Vault transit API and the AWS KMS API, while its key is rotated repeatedly
# and one of three nodes is killed.
# Usage: scripts/front-ends/seaweedfs.sh KES FOLDER
# FOLDER contains check.py and the SeaweedFS binary (weed.xz). Needs Python with boto3 (PYTHON selects it).
set -euo pipefail
[ -n "${KES_ISOLATED:-}" ] || exec "$(dirname "$0")/../testing/isolate.sh" bash "$0" "$@"
cd "$(dirname "$0")/../.."
kes=$(realpath "$1") suite=$(realpath "$2") python=${PYTHON:-python3}

export DEV_CLUSTER_CONFIG=$'transit:\n  enabled: true\naws_kms:\n  enabled: true\n  region: eu-west-2\n  account: 111122223333\n'
. scripts/front-ends/cluster.sh
xz -dc "$suite/weed.xz" >"$work/weed"
chmod +x "$work/weed"

"$kes" key create objects
while sleep 0.5; do "$kes" key rotate objects >/dev/null || true; done &
pids+=($!)

check() { # API ARGUMENT...
    "$python" "$suite/check.py" "$@" --weed "$work/weed" --url "$second"
}
check transit --token "$KES_API_KEY" --key objects --ca "$SSL_CERT_FILE"
$kill_node
credentials=$(aws_credentials)
for key in alias/objects arn:aws:kms:eu-west-2:111122223333:key/objects; do
    check aws --key "$key" --access-key "$(sed -n 's/^AWS_ACCESS_KEY_ID=//p' <<<"$credentials")" \
        --secret-key "$(sed -n 's/^AWS_SECRET_ACCESS_KEY=//p' <<<"$credentials")"
done
"$kes" key info objects
