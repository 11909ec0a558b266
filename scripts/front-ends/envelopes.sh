#!/usr/bin/env bash
# Tests the AWS KMS API with the AWS Encryption SDK and with libmongocrypt, which the drivers of MongoDB use.
# Usage: scripts/front-ends/envelopes.sh KES
# Needs Python with aws-encryption-sdk[MPL], six and pymongo[encryption]. PYTHON selects the interpreter.
set -euo pipefail
[ -n "${KES_ISOLATED:-}" ] || exec "$(dirname "$0")/../isolate.sh" --loopback bash "$0" "$@"
cd "$(dirname "$0")/../.."
kes=$(realpath "$1") python=${PYTHON:-python3}

export DEV_CLUSTER_CONFIG=$'aws_kms:\n  enabled: true\n' AWS_EC2_METADATA_DISABLED=true
. scripts/front-ends/cluster.sh
"$kes" key create envelopes
# The clients have a policy for one key.
identity=$("$kes" identity of "$("$kes" identity 2>/dev/null)")
"$kes" policy create envelopes - <<<'{"allow": ["/v1/key/generate/envelopes", "/v1/key/encrypt/envelopes", "/v1/key/decrypt/envelopes"]}'
"$kes" policy assign envelopes "$identity"
aws_credentials >/dev/null
eval "$("$kes" identity aws "$identity" | sed 's/^/export /')"
"$python" scripts/front-ends/envelopes.py "https://127.0.0.1:$first" "$second" "$kes key rotate envelopes && $kill_node"
