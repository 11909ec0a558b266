#!/usr/bin/env bash
# Saves the directories that `kes init`, `kes access grant` and `kes backup` of a release write, or checks that KES can use them.
# The README in releases/ describes the content of ARCHIVE.
# Usage: cluster-tests/rigs/compatibility/directories.sh make|check KES ARCHIVE
set -euo pipefail
[[ $# = 3 && $1 = @(make|check) ]] || { sed -n 's/^# Usage/Usage/p' "$0" >&2 && exit 2; }
kes=$(realpath -e "$2") archive=$(realpath "$3") options=(--loopback)
[ "$1" = check ] || options+=(--write "${archive%/*}")
[ -n "${KES_ISOLATED:-}" ] || exec "$(dirname "$0")/../../../scripts/testing/isolate.sh" "${options[@]}" bash "$0" "$@"
cd "$(dirname "$0")/../../.."
. cluster-tests/rigs/common/local-nodes.sh

as() { client "${with_variables[@]}" "$1-access/env" "$kes" "${@:2}"; } # APPLICATION ARGUMENT...
# Runs `kes` with the endpoint, the API key and the certificates that MinIO would use.
as_minio() {
    client "${with_variables[@]}" minio-access/env bash -c \
        'KES_SERVER=$MINIO_KMS_KES_ENDPOINT KES_API_KEY=$MINIO_KMS_KES_API_KEY KES_CA_FILE=$MINIO_KMS_KES_CAPATH exec "$@"' bash "$kes" "$@"
}
start_cluster() {
    local node
    start_nodes 1 2 3
    for node in 1 2 3; do retry 120 admin status --check ready --server "$(address "$node")"; done
}
stop_all() { for name in "${!pids[@]}"; do shut_down "$name"; done; }

make_archive() {
    local sidecar=()
    ! mentions --sidecar client "$kes" access grant --help 2>/dev/null || sidecar=(--sidecar --service-dir /etc/kes-access/minio)
    client "$kes" init --nodes 3
    start_cluster
    admin cluster save-id kes-cluster
    admin access grant app --keys 'app*'
    admin key create minio-default
    admin access grant minio --keys 'minio*' --preset object-store "${sidecar[@]}"
    for key in app-key minio-key; do admin key create $key && admin key dek $key >$key.json; done

    if mentions '^ +backup ' client "$kes" --help 2>/dev/null; then
        admin access grant alice --preset admin
        admin access grant backup --preset backup
        admin cluster essential-key add minio-key
        retry 300 mentions 'without a [a-z]*: 0' admin cluster snapshot ls
        as backup backup backup
    fi
    stop_all

    [ ${#sidecar[@]} = 0 ] || client "$kes" init --audit --hosts 10.77.0.1,10.77.0.2,10.77.0.3 hosts-cluster
    echo "$work" >origin
    rm -- *.log
    tar --create --xz --owner 0 --group 0 --numeric-owner --file "$archive" -- *
}

decrypts() { # KEY COMMAND...
    retry 120 "${@:2}" key decrypt "$1" "$(jq -r .ciphertext "$1.json")"
    [ "$(jq .plaintext <<<"$last_output")" = "$(jq .plaintext "$1.json")" ] || fail "${*:2} gets a wrong plaintext from $1"
}
# Checks that each client can use its own key and no other. The sidecar restarts, so that it reads its files again.
check_clients() {
    [ -z "${pids[sidecar]:-}" ] || shut_down sidecar
    [ ! -e minio-access/sidecar.yml ] || start sidecar "$kes" sidecar minio-access
    decrypts app-key admin
    decrypts app-key as app
    decrypts minio-key as_minio
    rejects 'not authorized' as app key dek minio-key
    rejects 'not authorized' as_minio key dek app-key
}
repeat_grants() { for name in app minio; do admin access grant $name >/dev/null; done; }

check_backup() {
    cp -a backup stored-backup
    prints Opened client "$kes" backup --check backup --from kes-cluster
    decrypts app-key as alice
    as backup backup backup >/dev/null
    for file in stored-backup/*; do
        case $file in
        # The job adds to the index, but keeps what it has.
        *.index.json) jq -e --slurpfile stored "$file" 'contains($stored[0])' "backup/${file#*/}" >/dev/null ;;
        *) cmp "$file" "backup/${file#*/}" ;;
        esac
    done

    stop_all
    mv kes-cluster lost
    client "$kes" init --from lost --snapshot stored-backup >init.out
    start_cluster
    admin cluster snapshot restore "$(grep -oP 'kes cluster snapshot restore \K.*' init.out)" &>restore.log
    check_clients
    # A snapshot lacks the named admins and the essential keys, so only the folder's record can name them.
    prints 'kes access grant alice --preset admin' cat restore.log
    prints 'essential-key add minio-key' cat restore.log
}

check_archive() {
    local checked="nodes, admin, grants, renewal"
    unpack_directories "$archive"
    start_cluster
    check_clients

    sha256sum {app,minio}-access/{apikey,client.key} >credentials
    if [ -e minio-access/sidecar.yml ]; then sha256sum minio-access/sidecar.{crt,key} >>credentials && checked+=", sidecar"; fi
    # The older archives are from a store that has never started.
    admin key create --if-missing minio-default
    repeat_grants
    check_clients

    if [ -e kes-cluster/authority.key ]; then
        renew >/dev/null
    else
        admin cert renew >/dev/null
        repeat_grants
        renew --switch >/dev/null
    fi
    check_clients
    sha256sum --check --quiet credentials

    if [ -e backup ]; then
        check_backup
        checked+=", backup"
    fi
    echo "the directories of $(basename "${archive%/*}") work: $checked"
}

"$1_archive"
