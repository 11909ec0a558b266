#!/usr/bin/env bash
# Tests that SeaweedFS encrypts through the Vault transit API and the AWS KMS API, while its key is rotated repeatedly
# and one of three nodes is killed.
# Usage: cluster-tests/rigs/clients/seaweedfs.sh KES WEED
# WEED is the SeaweedFS program. Needs Python with boto3 (PYTHON selects it).
set -euo pipefail
[ -n "${KES_ISOLATED:-}" ] || exec "$(dirname "$0")/../../../scripts/testing/isolate.sh" --loopback bash "$0" "$@"
cd "$(dirname "$0")/../../.."
kes=$(realpath "$1") weed=$(realpath "$2") python=$(command -v "${PYTHON:-python3}")

export DEV_CLUSTER_CONFIG=$'transit:\n  enabled: true\naws_kms:\n  enabled: true\n  region: eu-west-2\n  account: 111122223333\n'
. cluster-tests/rigs/clients/cluster.sh

"$kes" key create objects
while sleep 0.5; do "$kes" key rotate objects >/dev/null || true; done &

# Clears the environment, because SeaweedFS and boto3 would use the caller's settings. The limit guards against hangs.
check() { # KEY SETTING=VALUE...
    env -i PATH="$PATH" HOME="$work" SSL_CERT_FILE="$SSL_CERT_FILE" AWS_EC2_METADATA_DISABLED=true \
        KES="$kes" KES_SERVER="$second" KES_API_KEY="$KES_API_KEY" \
        timeout --foreground 900 "$python" -B cluster-tests/rigs/clients/python/seaweedfs.py "$weed" "$@"
}
check objects type=openbao address="$second" token="$KES_API_KEY" transit_path=transit ca_cert="$SSL_CERT_FILE"
kill_node 1
wait_for "$kes" key rotate objects >/dev/null
credentials=$(aws_credentials)
for key in alias/objects arn:aws:kms:eu-west-2:111122223333:key/objects; do
    check "$key" type=aws endpoint="$second" region=us-east-1 \
        access_key="$(sed -n 's/^AWS_ACCESS_KEY_ID=//p' <<<"$credentials")" \
        secret_key="$(sed -n 's/^AWS_SECRET_ACCESS_KEY=//p' <<<"$credentials")"
done
"$kes" key info objects
