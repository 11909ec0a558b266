#!/usr/bin/env bash
# Compares the HTTP requests that KES sends to AWS, Google Cloud and Azure with those of the vendors' Python SDKs. Both
# call a recorder on the loopback interface. Needs openssl.
#
#     cluster-tests/rigs/cloud-sdks/check.sh KES
#
# A new operation needs a route in services.py, a command in kes_calls.py and a call in sdk_calls.py.
set -euo pipefail
kes=$(realpath "${1:?usage: cluster-tests/rigs/cloud-sdks/check.sh KES}")
cd "$(dirname "$0")/../../.."
. cluster-tests/rigs/cloud-sdks/install.sh
exec scripts/testing/isolate.sh --loopback "$cloud_sdk_tools/bin/python" -B cluster-tests/rigs/cloud-sdks/main.py "$kes"
