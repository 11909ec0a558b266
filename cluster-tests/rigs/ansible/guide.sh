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
: "${KES_ISOLATED:?}"
kes=$1 minio=$2 package=keswick.deb
production=guide/production.md minio_hosts=(21 22 23 24)
ln -s "$kes" bin/kes
ln -s "$3" bin/mc

# The reader's ssh logs in without options.
ssh=$(command -v ssh) scp=$(command -v scp)
printf '#!/bin/sh\nexec %s "$@"\n' "$ssh -F $work/ssh.conf" >bin/ssh
printf '#!/bin/sh\nexec %s "$@"\n' "$scp -S $work/bin/ssh" >bin/scp
chmod +x bin/{ssh,scp}

shows() { grep -Eq -- "$1" last.log || fail "the output lacks '$1': $(tail -n 30 last.log)"; }
# Repeats blocks until they succeed and print PATTERN, where the page tells the reader to do so.
repeats_until() { # PATTERN PAGE TITLE [NUMBER]...
    prints_it() { follow "${@:2}" && grep -Eq -- "$1" last.log; }
    retry 240 prints_it "$@" || fail "$*: $(tail -n 30 last.log)"
}
upload() { echo "confidential $1" | mc pipe --quiet "store/invoices/$1"; }
reads() { for name; do prints "confidential $name" mc cat "store/invoices/$name"; done; }
latest_copy() { find mnt/safe -mindepth 1 -maxdepth 1 -name '2*' -printf '%f\n' | sort | tail -n 1; }

# Boots a host whose apt knows no mirror, and so installs only the files that it is given.
boot_offline() { # N
    boot "$1"
    rm -rf "host$1"/root/{etc/apt/sources.list,var/lib/apt/lists/*}
}

# Boots a host on which MinIO runs under its own user, without a key server.
boot_minio() { # N
    local files=host$1/root
    boot_offline "$1"
    ip -n "host$1" link set lo up
    install "$minio" "$files/usr/local/bin/minio"
    # With CI=1, MinIO accepts directories on the system disk.
    printf '%s\n' CI=1 MINIO_{UPDATE,BROWSER,CALLHOME_ENABLE}=off MINIO_ROOT_USER=admin MINIO_ROOT_PASSWORD=test-password \
        'MINIO_VOLUMES=http://10.77.0.{121...124}:9000/var/lib/minio/disk' >"$files/etc/default/minio"
    cat >"$files/usr/lib/systemd/system/minio.service" <<'END'
[Service]
User=minio-user
StateDirectory=minio
EnvironmentFile=/etc/default/minio
ExecStart=/usr/local/bin/minio server $MINIO_VOLUMES
[Install]
WantedBy=multi-user.target
END
    on "$1" useradd --system --home-dir /var/lib/minio minio-user
    on "$1" systemctl enable --now minio
}

# Gives a host an editor that inserts the page's settings.
install_editor() { # N
    blocks $production 'On each MinIO host' properties >"host$1/root/srv/variables"
    blocks $production 'On each MinIO host' ini >"host$1/root/srv/drop-in"
    cat >"host$1/root/usr/bin/editor" <<'END'
#!/bin/bash
if [[ ${!#} == *override* ]]; then cat /srv/drop-in >"${!#}"; else cat /srv/variables >>"${!#}"; fi
END
    chmod 0755 "host$1/root/usr/bin/editor"
}

installation() {
    for number in "${minio_hosts[@]}"; do boot_minio "$number"; done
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

    input=$'admin\ntest-password\n' edit=s/https/http/ repeats_until successfully $production '1. Install' 3
    retry 120 mc mb --ignore-existing store/invoices
    retry 120 upload old
    mc admin user add store alice alice-secret
    mc admin policy attach store readwrite --user alice
}

nodes_and_backup() {
    follows $production '2. Start the nodes'
    as_admin
    follows $production '3. Create the key and grant access'
    shows "MinIO's default key is 'minio-default'"
    follows $production '4. Set up the backup' 1 2
    repeats_until '^  Keys +1$' $production '4. Set up the backup' 3
}

connection() {
    follows $production '5. Connect MinIO'
    for number in "${minio_hosts[@]}"; do
        install_editor "$number"
        # A second -t gives the editor a terminal, although this script has none.
        edit="s/minio1\./minio${number#2}./; s/ssh -t/&t/" follows $production 'On each MinIO host'
        ! grep '^Warning:.*:7373' last.log || fail "host $number cannot use all nodes"
    done
    reads old
    follows $production 'Restart all hosts at once'
    [ "$(grep -c 'rc=0' last.log)" = 4 ] || fail "not all hosts have restarted: $(cat last.log)"

    repeats_until '^No problems found' $production '6. Check the result' 1
    shows 'key server at https://127.0.0.1:7370'
    shows '^note .*plain text in'
    prints minio-default mc encrypt info store/invoices
    follows $production '6. Check the result' 2
    shows '^Members +3 of 3 ready'

    retry 60 upload new
    prints 'SSE-KMS.*minio-default' mc stat store/invoices/new
    # MinIO splits an object, so a disk has only a part of the text.
    grep -rq confiden host2?/root/var/lib/minio/disk/invoices/old || fail "the search misses plain text"
    ! grep -rq confiden host2?/root/var/lib/minio/disk/invoices/new || fail "a disk has the new object as plain text"
    MC_HOST_store=http://alice:alice-secret@10.77.0.122:9000 reads old new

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
    # The package is the same. check.sh follows this section with two releases.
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

    for host in "${minio_hosts[@]}"; do follows guide/restore.md '1. Stop the old cluster and its clients'; done
    unset host
    follows guide/restore.md '2. Fetch the backup'
    follows guide/restore.md '3. Write the files of the nodes'
    follows guide/restore.md '4. Restore the snapshot'
    follows guide/restore.md '5. Check keys and access'
    as_admin

    for host in "${minio_hosts[@]}"; do follows guide/restore.md '6. Start MinIO' 1; done
    unset host
    follows guide/restore.md '6. Start MinIO' 2
    shows '^No problems found'
    follows guide/restore.md '7. Copy the directories'
    MC_HOST_store=http://alice:alice-secret@10.77.0.123:9000 reads old new
    on 6 systemctl start kes-backup
}

for part in installation nodes_and_backup connection routine restore; do
    step $part
    $part
done

step "every block was followed"
awk '/^ *```/ { in_block = !in_block; code = in_block && $1 != "```text"; indent = index($0, "`"); next }
    code { print substr($0, indent) }' "$root"/src/docs/guide/{production,run,restore}.md >wanted
! grep -vxFf followed wanted || fail "nothing has followed these lines"
step "all of it works"
