#!/usr/bin/env bash
# Tests SeaweedFS behind the sidecar while each node fails. Needs an idle machine.
# Usage: cluster-tests/rigs/clients/seaweedfs-sidecar.sh KES WEED
# WEED and PYTHON are those of seaweedfs.sh.
set -euo pipefail
weed=$(realpath "${2:?name kes and weed}")
# shellcheck source=cluster-tests/rigs/clients/steps.sh
. "$(dirname "$0")/steps.sh"
# shellcheck source=cluster-tests/rigs/clients/sidecar.sh
. "$here/sidecar.sh"

start_sidecar "Grant access"
python=$(command -v "${PYTHON:-python3}")
coproc store { exec env -i HOME="$work" AWS_EC2_METADATA_DISABLED=true "$python" -B "$here/python/with_seaweedfs.py" "$weed"; }
printf '%s\n' "start $sidecar $(cat store-access/apikey) $work/store-access/sidecar.crt" print_access >&"${store[1]}"
read -r -t 300 -u "${store[0]}"
read -r -t 300 -u "${store[0]}" url user

s3() { client curl -sS --fail-with-body --aws-sigv4 aws:amz:us-east-1:s3 --user "$user" -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' "$@"; }
upload() { # [NAME]
    s3 -X PUT "$url/data/${1:-$SRANDOM}" --data-binary "$secret" -H 'Content-Type: application/octet-stream' \
        -H 'x-amz-server-side-encryption: aws:kms' -H 'x-amz-server-side-encryption-aws-kms-key-id: store-objects'
}
read_first() { [ "$(s3 "$url/data/first")" = "$secret" ]; }

s3 -X PUT "$url/data"
upload first
survives_failing_nodes read_first upload
! grep -rqF "$secret" data || fail "an object is stored in plain text"
