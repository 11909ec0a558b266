#!/usr/bin/env bash
# Follows deploy/from-static-key.md, and the steps of guide/production.md that need no hosts, with a single MinIO:
#
#     cluster-tests/rigs/object-store/manual.sh KES MINIO MC
set -euo pipefail
root=$(realpath "$(dirname "$0")/../../..")
[ -n "${KES_ISOLATED:-}" ] || exec "$root/scripts/testing/isolate.sh" --loopback bash "$0" "$@"
# shellcheck source=cluster-tests/rigs/common/checks.sh
. "$root/cluster-tests/rigs/common/checks.sh"
# shellcheck source=cluster-tests/rigs/common/manual-blocks.sh
. "$root/cluster-tests/rigs/common/manual-blocks.sh"

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir "$work/bin"
for program in kes minio mc; do
    ln -s "$(realpath "$1")" "$work/bin/$program"
    shift
done
export MC_CONFIG_DIR=$work/mc PATH=$work/bin:$PATH

# Runs the commands of a section in this shell.
follow() { # PAGE TITLE [NUMBER]
    local code
    code=$(commands "$root/src/docs/$1" "$2" sh "${3:-0}")
    eval "$code"
}

start_nodes() {
    for n in 1 2 3; do kes server --config "kes-cluster/node$n/config.yml" >>"node$n.log" 2>&1 & done
    # shellcheck source=/dev/null
    . kes-cluster/admin.env
    kes cluster status --wait
}
start_cluster() {
    kes init --nodes 3
    start_nodes
    export MINIO_ROOT_USER=admin MINIO_ROOT_PASSWORD=test-password MC_HOST_store=http://admin:test-password@127.0.0.1:9000
}

encrypt_a_bucket() {
    start_cluster
    kes key create minio-default
    kes access grant minio --keys 'minio-*' --preset object-store
    # The wait below counts only keys. A snapshot with this key also has MinIO's identity.
    kes key create after-the-grant
    # shellcheck source=/dev/null
    . minio-access/env
    start_store
    mc mb store/bucket
    mc encrypt set sse-kms minio-default store/bucket
    echo hello | mc pipe store/bucket/hello
    mc stat store/bucket/hello | grep -F 'SSE-KMS (arn:aws:kms:minio-default)'
    kes diagnose --store store | tee output
    grep -q '^No problems found' output

    echo "-- the first node stops"
    kill %1
    wait %1
    [ "$(mc cat store/bucket/hello)" = hello ]

    echo "-- within two minutes, a scheduled snapshot survives the loss of all data directories"
    timeout 120 bash -c "until kes cluster snapshot ls --json 2>/dev/null | grep -q 'without_verified_backup\": *0'; do sleep 2; done"
    stop_jobs
    mkdir kept
    mv kes-cluster/node*/snapshots/*.snapshot kept
    rm -r kes-cluster/node*/data
    mv kes-cluster kept
    kes init --from kept/kes-cluster
    start_nodes
    snapshots=(kept/*.snapshot)
    kes cluster snapshot restore "${snapshots[-1]}"
    start_store
    [ "$(mc cat store/bucket/hello)" = hello ]
}

# Gives MinIO the handbook's settings without systemd. `rigs/ansible` has the playbook that does this on hosts.
connect_minio() {
    local page=$root/src/docs/deploy/sidecar.md
    [ -e sidecar.log ] || { kes sidecar minio-access >sidecar.log 2>&1 & }
    until grep -qs 'up and running' sidecar.log; do sleep 0.1; done

    commands "$page" "Connect MinIO by hand" properties >service.env
    commands "$page" "Connect MinIO by hand" ini | sed -n 's/^Environment=//p' >>service.env
    sed "s,/etc/kes-access/minio,$PWD/minio-access," minio-access/service.env >>service.env
    export MINIO_CONFIG_ENV_FILE=service.env
}

# Creates two buckets without a rule, and two whose rules the manual must not replace.
create_buckets() {
    mc mb --ignore-existing store/{bucket,new,own-key,sse-s3}
    kes key create minio-own
    mc encrypt set sse-kms minio-own store/own-key
    mc encrypt set sse-s3 store/sse-s3
}

check_production() { # DEFAULT_KEY
    kes sidecar --check minio-access
    follow deploy/minio.md "A bucket needs its own key"
    mc mb store/without-rule
    mc encrypt info store/own-key | grep minio-own
    mc encrypt info store/sse-s3 | grep sse-s3
    for bucket in bucket new invoices without-rule; do echo confidential | mc pipe "store/$bucket/hello"; done
    mc encrypt info store/bucket
    mc encrypt info store/new | grep -F "$1"
    mc stat store/new/hello | grep "kms:$1"
    mc stat store/invoices/hello | grep kms:minio-invoices
    ! search confidential -- objects || fail "an object is stored in plain text"
    if kes key rm "$1" 2>refusal; then false; fi
    grep 'default key of the object store' refusal
}

set_up_for_production() {
    start_cluster
    follow deploy/sidecar.md "Connect MinIO by hand"
    connect_minio
    start_store
    create_buckets
    follow guide/production.md "4. Check the result"
    check_production minio-default
}

run_store() { MINIO_UPDATE=off MINIO_CALLHOME_ENABLE=off exec minio server objects --address 127.0.0.1:9000 >>minio.log 2>&1; }
start_store() {
    run_store &
    store=$!
    mc ready store >/dev/null
}
stop_store() { kill "$store" && wait "$store"; }
as() { MC_HOST_store=http://$1@127.0.0.1:9000 mc "${@:2}"; } # USER:PASSWORD ARGUMENT...
reads() { [ "$(as "$1" cat "store/bucket/$2")" = "$2" ]; }   # USER:PASSWORD OBJECT
write() { echo "$1" | mc pipe --enc-s3 store/bucket "store/bucket/$1"; }
use_static_key() {
    unset MINIO_CONFIG_ENV_FILE
    export MINIO_KMS_SECRET_KEY=$static_key
}
switch_minio() {
    follow deploy/from-static-key.md "Switch MinIO" 1
    unset MINIO_KMS_SECRET_KEY
    connect_minio
}

# Starts a cluster, and lets MinIO write an object and a user with a static key.
prepare_static_key() { # NAME
    start_cluster
    static_key=$1:$(head -c 32 /dev/urandom | base64)
    use_static_key
    start_store
    mc mb store/bucket
    write old
    mc stat store/bucket/old | grep SSE-S3
    mc admin user add store alice alice-secret
    mc admin policy attach store consoleAdmin --user alice
    stop_store
}

# Starts MinIO with a static key, without root credentials and without a key server. Creates the file `unsupported` if
# MinIO reports that it can't derive the credentials from the key. Fails if MinIO exits for any other reason.
probe_derived_credentials() {
    unset "${!MINIO_@}"
    MINIO_KMS_SECRET_KEY=probe:$(head -c 32 /dev/urandom | base64) MINIO_API_ROOT_ACCESS=off run_store &
    store=$!
    while kill -0 "$store" 2>/dev/null; do
        # MinIO prints its address when its start is complete.
        if grep -qs 'API: http://' minio.log; then return; fi
        sleep 0.1
    done
    grep -q 'Unable to generate root access key using KMS: requested functionality is not supported' minio.log
    touch unsupported
}

move_a_static_key() {
    prepare_static_key my.key
    follow deploy/from-static-key.md "Import the key"
    switch_minio
    echo "-- MinIO refuses both kinds of settings"
    if (MINIO_KMS_SECRET_KEY=$static_key run_store); then false; fi
    grep 'FATAL.*KMS' minio.log
    start_store
    reads alice:alice-secret old
    write new
    create_buckets
    follow guide/production.md "4. Check the result"
    check_production my.key
    stop_store
    echo "-- the way back"
    use_static_key
    start_store
    reads alice:alice-secret new
    stop_store

    if [ -e ../probe_derived_credentials/unsupported ]; then
        echo "left out: the change of derived root credentials: this MinIO can't derive them from a static key"
        return
    fi
    echo "-- users and service accounts survive the change of derived root credentials"
    unset MINIO_ROOT_USER MINIO_ROOT_PASSWORD
    export MINIO_API_ROOT_ACCESS=off
    start_store
    as alice:alice-secret admin user svcacct add store alice --access-key service --secret-key service-secret
    stop_store
    name=my.key
    switch_minio
    start_store
    reads alice:alice-secret old
    reads service:service-secret old
}

start_before_the_import() {
    name=static-key
    prepare_static_key "$name"
    if follow deploy/from-static-key.md "Switch MinIO" 1 2>refusal; then false; fi
    grep 'kes key import' refusal
    kes key create "$name"
    switch_minio
    : >minio.log
    run_store &
    store=$!
    until grep -qi 'decrypt\|authentic' minio.log; do sleep 0.2; done
    if timeout 5 mc cat store/bucket/old; then false; fi
    stop_store || true
    follow deploy/from-static-key.md "If MinIO started first"
    use_static_key
    follow deploy/from-static-key.md "Import the key"
    switch_minio
    start_store
    reads alice:alice-secret old
}

stop_jobs() {
    local pid
    for pid in $(jobs -p); do kill "$pid" 2>/dev/null || true; done
    wait
}

# Each scenario gets its own directory and shell, with a time limit.
export root
functions=$(declare -f)
for scenario in probe_derived_credentials encrypt_a_bucket set_up_for_production move_a_static_key start_before_the_import; do
    echo "== $scenario"
    mkdir "$work/$scenario"
    cd "$work/$scenario"
    timeout 300 bash -euo pipefail -c "$functions; trap stop_jobs EXIT; $scenario" || { tail ./*.log; exit 1; }
done
