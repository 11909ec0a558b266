#!/usr/bin/env bash
# Tests that a real object store reads its SSE-KMS and SSE-S3 objects before and after a restart of both servers.
# The key server is a single server with a directory as its keystore.
# Usage: cluster-tests/rigs/object-store/restart.sh KES MINIO MC
set -euo pipefail
[ $# = 3 ] || { sed -n 's/^# Usage/Usage/p' "$0" >&2 && exit 2; }
[ -n "${KES_ISOLATED:-}" ] || exec "$(dirname "$0")/../../../scripts/testing/isolate.sh" --loopback bash "$0" "$@"
kes=$(realpath "$1") minio=$(realpath "$2") mc=$(realpath "$3")
cd "$(dirname "$0")/../../.."
. cluster-tests/rigs/common/local-nodes.sh

key_server=127.0.0.1:7373 store=127.0.0.1:9000
admin=$("$kes" identity) api_key=$("$kes" identity)
"$kes" identity new --key server.key --cert server.crt --ip 127.0.0.1 >/dev/null
cat >config.yml <<END
version: v1
address: $key_server
admin: { identity: $("$kes" identity of "$admin") }
tls: { key: server.key, cert: server.crt }
policy:
  minio:
    allow:
    - /v1/key/create/*
    - /v1/key/generate/*
    - /v1/key/decrypt/*
    - /v1/key/bulk/decrypt
    - /v1/key/list/*
    - /v1/key/describe/*
    - /v1/status
    - /v1/metrics
    identities: [ $("$kes" identity of "$api_key") ]
keystore: { fs: { path: keys } }
END

environment=(
    PATH="$PATH" HOME="$work" KES_SERVER="https://$key_server" KES_API_KEY="$admin"
    MINIO_ROOT_USER=admin MINIO_ROOT_PASSWORD=test-password MC_HOST_store="http://admin:test-password@$store"
    MINIO_BROWSER=off MINIO_UPDATE=off MINIO_CALLHOME_ENABLE=off MINIO_PROMETHEUS_AUTH_TYPE=public
    MINIO_KMS_KES_ENDPOINT="https://$key_server" MINIO_KMS_KES_CAPATH="$work/server.crt"
    MINIO_KMS_KES_API_KEY="$api_key" MINIO_KMS_KES_KEY_NAME=default
)
mc() { client "$mc" --config-dir "$work/mc" --quiet "$@"; }
get() { client curl --silent --show-error --fail "http://$store/minio/$1"; }

start_servers() {
    start kes "$kes" server --config config.yml
    retry 120 client env SSL_CERT_FILE=server.crt "$kes" status --check ready || fail "kes is not ready"
    start minio "$minio" server --address "$store" data
    retry 120 get health/cluster || fail "minio is not ready"
}
stop_servers() {
    shut_down minio
    shut_down kes
}
read_objects() {
    local name
    for name in kms s3; do mc cat "store/bucket/$name" | cmp - "$name"; done
    mentions '"aws:kms"' mc stat --json store/bucket/kms
    mentions '"AES256"' mc stat --json store/bucket/s3
}

step "objects are written and read"
start_servers
mc mb store/bucket
mc admin kms key create store named
for name in kms s3; do head -c 100000 /dev/urandom >"$name"; done
mc pipe --enc-kms store/bucket=named store/bucket/kms <kms
mc pipe --enc-s3 store/bucket store/bucket/s3 <s3
read_objects

step "both servers are restarted"
stop_servers
start_servers
read_objects
get v2/metrics/cluster | grep '^minio_cluster_kms_' | tee metrics
grep -q '_online.* 1$' metrics || fail "the object store reports that the key server is offline"
if grep -q '_failure.* [1-9]' metrics; then fail "the object store counts failed requests to the key server"; fi
stop_servers
echo "the object store has read both objects after the restart"
