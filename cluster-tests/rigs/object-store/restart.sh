#!/usr/bin/env bash
# Tests that a real object store reads its SSE-KMS and SSE-S3 objects before and after a restart of both servers.
# The key server is a single server with a directory as its keystore.
# Usage: cluster-tests/rigs/object-store/restart.sh KES MINIO MC
set -euo pipefail
[ $# = 3 ] || { sed -n 's/^# Usage/Usage/p' "$0" >&2 && exit 2; }
[ -n "${KES_ISOLATED:-}" ] || exec "$(dirname "$0")/../../../scripts/testing/isolate.sh" --loopback bash "$0" "$@"
kes=$(realpath "$1") minio=$(realpath "$2") mc=$(realpath "$3")
# shellcheck source=cluster-tests/rigs/common/checks.sh
. "$(dirname "$0")/../common/checks.sh"

work=$(mktemp -d)
declare -A pids=()
clean_up() {
    # shellcheck disable=SC2181 # This is the exit code of the script.
    [ $? = 0 ] || tail -n 12 "$work"/*.log >&2 || true
    kill -9 "${pids[@]}" 2>/dev/null || true
    wait
    rm -rf "$work"
}
trap clean_up EXIT
cd "$work"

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

# Servers and clients get only these variables, so that the caller's settings can't redirect them.
environment=(
    PATH="$PATH" HOME="$work" KES_SERVER="https://$key_server" KES_API_KEY="$admin"
    MINIO_ROOT_USER=admin MINIO_ROOT_PASSWORD=test-password MC_HOST_store="http://admin:test-password@$store"
    MINIO_BROWSER=off MINIO_UPDATE=off MINIO_CALLHOME_ENABLE=off MINIO_PROMETHEUS_AUTH_TYPE=public
    MINIO_KMS_KES_ENDPOINT="https://$key_server" MINIO_KMS_KES_CAPATH="$work/server.crt"
    MINIO_KMS_KES_API_KEY="$api_key" MINIO_KMS_KES_KEY_NAME=default
)
client() { env -i "${environment[@]}" timeout --foreground 120 "$@"; }
mc() { client "$mc" --config-dir "$work/mc" --quiet "$@"; }
get() { client curl --silent --show-error --fail "http://$store/minio/$1"; }
has_exited() { ! kill -0 "${pids[$1]}" 2>/dev/null; }

start() { # NAME COMMAND...
    env -i "${environment[@]}" "${@:2}" >>"$1.log" 2>&1 &
    pids[$1]=$!
}
start_servers() {
    start kes "$kes" server --config config.yml
    eventually client env SSL_CERT_FILE=server.crt "$kes" status --check ready || fail "kes is not ready"
    start minio "$minio" server --address "$store" data
    eventually get health/cluster || fail "minio is not ready"
}
stop_servers() {
    local name
    for name in minio kes; do
        kill "${pids[$name]}"
        eventually has_exited "$name" || fail "$name does not stop after SIGTERM"
        wait "${pids[$name]}" || fail "$name has exited with $? after SIGTERM"
        unset "pids[$name]"
    done
}
read_objects() {
    local name
    for name in kms s3; do mc cat "store/bucket/$name" | cmp - "$name"; done
    prints '"aws:kms"' mc stat --json store/bucket/kms
    prints '"AES256"' mc stat --json store/bucket/s3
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
