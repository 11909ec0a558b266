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
put() { s3 -X PUT "$url/$1" --data-binary "$2" -H 'Content-Type: application/octet-stream'; } # PATH BODY
upload() { put "data/$SRANDOM" "$secret"; }
read_first() { [ "$(s3 "$url/data/first")" = "$secret" ]; }

s3 -X PUT "$url/data"
put 'data?encryption=' '<ServerSideEncryptionConfiguration><Rule><ApplyServerSideEncryptionByDefault><SSEAlgorithm>aws:kms</SSEAlgorithm>
    <KMSMasterKeyID>store-objects</KMSMasterKeyID></ApplyServerSideEncryptionByDefault></Rule></ServerSideEncryptionConfiguration>'
put data/first "$secret"
# In its first 15 s, SeaweedFS delays uploads until it has created the bucket's seven volumes.
wait_for grep -q 'Registered Volume 7' weed.log
survives_failing_nodes read_first upload
! search -q -s -F "$secret" -- data || fail "an object is stored in plain text"

step "without the sidecar, an upload fails"
stop "${daemons[sidecar]}"
rejects '<Error>' upload
