#!/usr/bin/env bash
# Follows the pages "Production", "Run it" and "Restore" of the guide, on hosts with the real systemd, sshd and packages. Four of
# the hosts run a distributed MinIO that already has data. Needs root, and absolute paths.
#
#     cluster-tests/rigs/ansible/guide.sh KES MINIO MC
set -euo pipefail
cd "$(dirname "$0")/../../.."
. cluster-tests/rigs/common/manual-blocks.sh
. cluster-tests/rigs/ansible/hosts.sh
. "$root/cluster-tests/rigs/ansible/follow.sh"
. "$root/cluster-tests/rigs/ansible/minio.sh"
: "${KES_ISOLATED:?}"
kes=$1 minio=$2 package=keswick.deb
production=guide/production.md
ln -s "$kes" bin/kes
ln -s "$3" bin/mc

latest_copy() { find mnt/safe -mindepth 1 -maxdepth 1 -name '2*' -printf '%f\n' | sort | tail -n 1; }

installation() {
    # shellcheck disable=SC2119 # This MinIO needs no further variables.
    start_minio_hosts
    for number in 1 2 3 6; do boot $number; done

    # The real script compiles the program, and needs the network. The suite `own-packages` runs it.
    mkdir -p keswick/{scripts,target/packages}
    pack "$kes" built.deb
    echo 'cp built.deb keswick/target/packages/keswick.deb' | install /dev/stdin keswick/scripts/packages.sh
    follows $production '1. Install' 1
    dpkg-deb --extract keswick.deb unpacked

    # A spare host stands in for the reader's machine. It has no mirror from which to get Ansible.
    boot_offline 9
    cp keswick.deb host9/root/home/admin
    host=9 edit='s/ ansible-core//' follows $production '1. Install' 2
    on 9 kes --version
    destroy 9

    unset MC_HOST_store
    input=$'admin\ntest-password\n' edit=s/https/http/ follows $production '1. Install' 3
}

production() {
    start_client
    follows $production '2. Write the files'
    shows 'deploy.yml -e kes_package=FILE -e kes_restart_store=true'
    follows $production '3. Deploy'
    shows 'To undo this switch'
    ! grep 'Warning:.*:7373' last.log || fail "a host cannot use all nodes"
    is_plain old || fail "the search misses plain text"
    check_minio

    follows $production '4. Check the result' 1
    as_admin
    follows $production '4. Check the result' 2
    shows '^No problems found'
    shows 'key server at https://127.0.0.1:7370'
    shows '^note .*plain text in'
    prints minio-default mc encrypt info store/invoices
    follows $production '4. Check the result' 3
    shows '^Members +3 of 3 ready'
    follows $production '5. Copy the directories'
    shows '^  Keys +1$'

    retry 60 upload new
    prints 'SSE-KMS.*minio-default' mc stat store/invoices/new

    step "the sidecar starts again with a host"
    on 24 sync
    power_off 24 && power_on 24
    MC_HOST_store=http://alice:alice-secret@10.77.0.124:9000 retry 120 mc cat store/invoices/new
}

routine() {
    follows guide/run.md 'Each morning'
    sed -i 's/size: 900MiB/size: 5GiB/' kes-cluster/node?/config.yml
    follows guide/run.md 'Change a setting'
    grep -q 'size: 5GiB' host3/root/etc/kes/config.yml

    destroy 3
    reads new
    boot 3
    follows guide/run.md 'Replace a node'
    # The package is the same, and the inventory has the groups. stores.sh follows this section with two releases.
    blocks guide/run.md Upgrade yaml >/dev/null
    follows guide/run.md Upgrade
    follows guide/run.md 'Renew certificates'
    reads old new
}

restore() {
    local copy
    copy=$(latest_copy)
    for number in 1 2 3; do destroy $number && boot $number; done
    rm -r kes-cluster {minio,backup}-access
    unset KES_SERVER KES_CA_FILE KES_API_KEY

    follows guide/restore.md '2. Fetch the backup'
    follows guide/restore.md '3. Write the files of the nodes'
    follows guide/restore.md '4. Restore the snapshot'
    [ "$(pids_of minio kes-sidecar@minio | sort -u | xargs)" = 0 ] || fail "MinIO still runs"
    follows guide/restore.md '5. Check keys and access'
    as_admin

    follows guide/restore.md '6. Start MinIO'
    shows '^No problems found'
    follows guide/restore.md '7. Copy the directories'
    MC_HOST_store=http://alice:alice-secret@10.77.0.123:9000 reads old new
    on 6 systemctl start kes-backup
}

for part in installation production routine restore; do
    step $part
    $part
done

step "every block was followed"
awk '/^ *```/ { in_block = !in_block; code = in_block && $1 != "```text"; indent = index($0, "`"); next }
    code { print substr($0, indent) }' "$root"/src/docs/guide/{production,run,restore}.md >wanted
! grep -vxFf followed wanted || fail "nothing has followed these lines"
step "all of it works"
