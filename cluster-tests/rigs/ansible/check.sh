#!/usr/bin/env bash
# Runs each job of the playbooks on hosts with the real systemd, sshd and packages, while MinIO is under load. Needs root.
#
#     cluster-tests/rigs/ansible/check.sh KES PREVIOUS-KES MINIO MC OPENBAO [JOB]...
#     cluster-tests/rigs/ansible/check.sh KES
#
# All paths are absolute. Without a JOB, all of them run. The job `guide` is guide.sh, which has its own hosts. The installation and
# the upgrade come before the other jobs. The second form only installs KES, and changes a setting.
set -euo pipefail
cd "$(dirname "$0")/../../.."
if [ -z "${KES_ISOLATED:-}" ] && [[ $# == 5 || " ${*:6} " == *' guide '* ]]; then
    cluster-tests/rigs/ansible/guide.sh "$1" "$3" "$4"
    [ "${*:6}" != guide ] || exit 0
fi
. cluster-tests/rigs/common/manual-blocks.sh
. cluster-tests/rigs/ansible/hosts.sh
. "$root/cluster-tests/rigs/ansible/follow.sh"
: "${KES_ISOLATED:?}"
ln -s "$1" bin/kes
pack "$1" new.deb
dpkg-deb --extract new.deb unpacked
first_package=new.deb load='' chosen=(installation restart)
if [ $# -gt 1 ]; then
    pack "$2" old.deb
    # The playbook reads the release from the package. This one could not open data of feature level 6.
    pack "$2" too-old.deb 0.6.0
    ln -s "$3" bin/minio && ln -s "$4" bin/mc && ln -s "$5" bin/bao
    first_package=old.deb chosen=(installation start_minio upgrade "${@:6}")
    [ $# -gt 5 ] || chosen+=(restart settings renewal growth lost_host dead_host rotation wrapped_keys revoked_secret missing_routes restore)
fi

state() {
    sha256sum host?/root/etc/kes/*
    for number in "${!containers[@]}"; do on "$number" systemctl show -P MainPID kes; done
}
changes_no_host() { # COMMAND...
    local before
    before=$(state)
    "$@"
    [ "$before" = "$(state)" ] || fail "$* has changed a host"
}
are_equal() { for number; do diff -r "kes-cluster/node$number" "host$number/root/etc/kes"; done; }
set_in_cluster() { sed -i "s|^cluster:|&\n  $1|" kes-cluster/node?/config.yml; }
healthy() { kes cluster status --wait --json 2>/dev/null; }
new_data_key() { kes key create "key-$1" && kes key dek "key-$1" >"key-$1.json"; }
decrypts() {
    for file in key-*.json; do
        [ "$(kes key decrypt "${file%.json}" "$(jq -r .ciphertext "$file")" | jq .plaintext)" = "$(jq .plaintext "$file")" ]
    done
}
has_restarted_last() { # NODE
    [ "$(grep -Eo '^changed: \[node.\]' last.log | tail -n 1)" = "changed: [$1]" ] || fail "the leader $1 was not the last"
}

installation() {
    for number in 1 2 3; do boot $number; done
    prints 'ansible-playbook -i kes-cluster/inventory.yml' kes init --hosts 10.77.0.11,10.77.0.12,10.77.0.13
    succeeds deploy -e kes_package=$first_package
    as_admin
    are_equal 1 2 3
    grep -q "id: $(healthy | jq .cluster_id)" host3/root/etc/kes/config.yml
    new_data_key first
    cp -a kes-cluster outdated

    changes_no_host succeeds deploy
    [ "$(grep -c ' changed=0 ' last.log)" = 3 ] || fail "the second run reports changes"
}

start_minio() {
    kes key create minio-default
    kes access grant minio --keys 'minio*' --preset object-store --sidecar >/dev/null
    kes sidecar minio-access >sidecar.log 2>&1 &
    retry 30 env -C minio-access curl -fsS --cacert sidecar.crt --cert client.crt --key client.key https://127.0.0.1:7370/v1/ready
    MINIO_UPDATE=off MINIO_BROWSER=off bash -c '. minio-access/env && exec minio server --address 127.0.0.1:9000 disk' >minio.log 2>&1 &
    export MC_HOST_store=http://minioadmin:minioadmin@127.0.0.1:9000
    retry 60 mc mb store/bucket
    mc anonymous set public store/bucket && mc encrypt set sse-kms minio-default store/bucket
    echo first | mc pipe --quiet store/bucket/first
    LOAD_WORKERS=2 "$root/cluster-tests/rigs/object-store/load.py" http://127.0.0.1:9000/bucket 0 30 "MinIO behind its sidecar" &
    load=$!
}
stop_load() { [ -z "$load" ] || { kill "$load" && wait "$load" && load=; } || fail "MinIO has lost requests"; }

upgrade() {
    local before
    before=$(healthy)
    # `kes overview` would fail, because this cluster has no backup yet.
    edit='/^kes overview/d' follows guide/run.md Upgrade
    has_restarted_last "$(jq -r .leader <<<"$before")"
    follows operate/upgrades.md Downgrade
    healthy | jq -e --argjson old "$before" 'all(.members[]; .version == $old.members[0].version)'
    succeeds upgrade -e kes_package=new.deb
    healthy | jq -e --argjson old "$before" '.level == $old.level and all(.members[]; .version != $old.members[0].version)'
    changes_no_host succeeds upgrade -e kes_package=new.deb
    changes_no_host stops_with "data needs [0-9.]+ or newer" upgrade -e kes_package=too-old.deb
}

restart() {
    set_in_cluster 'stale_reads: 6m'
    changes_no_host succeeds deploy --check
    grep -q 'write config.yml' last.log
    local leader
    leader=$(healthy | jq -r .leader)
    succeeds deploy
    has_restarted_last "$leader"
    are_equal 1 2 3
    kes reload
}

settings() {
    grep -q stale_reads kes-cluster/node1/config.yml || restart

    step "a rejected file, and an outdated copy"
    set_in_cluster 'keep_deleted: soon'
    changes_no_host stops_with 'rejects its files' deploy
    sed -i /keep_deleted/d kes-cluster/node?/config.yml
    directory=outdated changes_no_host stops_with 'config.yml differs' deploy

    step "a join secret without the first step"
    kes cluster join-secret new --out new.secret
    set_in_cluster 'join_secret: {file: /etc/kes/join.secret}'
    for node in kes-cluster/node?; do cp new.secret "$node/join.secret"; done
    changes_no_host stops_with 'would cut node. off' deploy
    sed -i '1i root-key' kes-cluster/node?/join.secret
    succeeds deploy --check
    sed -i '/join.secret}/d' kes-cluster/node?/config.yml
    rm kes-cluster/node?/join.secret

    step "a lost admin key"
    rm kes-cluster/admin.apikey
    kes identity new --out kes-cluster/admin.apikey >/dev/null
    sed -i "s/identity: \"[0-9a-f]*/identity: \"$(kes identity of kes-cluster/admin.apikey)/" kes-cluster/node?/config.yml
    as_admin
    succeeds deploy
    kes reload

    step "a cluster that was installed by hand"
    rm kes-cluster/{deployed.json,inventory.yml}
    kes cluster save-id
    echo '# by hand' >>host2/root/etc/kes/config.yml
    changes_no_host stops_with 'node2: config.yml differs' deploy
    changes_no_host succeeds deploy -e kes_keep=hosts
    are_equal 1 2 3
}

renewal() {
    cp -a kes-cluster untrusted
    kes identity new --force --ip 10.77.0.11 --key untrusted/node1/server.key --cert untrusted/node1/server.crt node1 >/dev/null
    directory=untrusted changes_no_host stops_with 'does not trust the new certificate' deploy

    follows guide/run.md 'Renew certificates' 1 2 3
    are_equal 1 2 3
}

growth() {
    boot 4
    prepare_rpm 4
    pack bin/kes new.rpm

    kes cluster add --files-only --host 10.77.0.14 node4 >/dev/null
    succeeds deploy -e kes_package=new.rpm
    healthy | jq -e '[.members[] | select(.voter)] | length == 4'
    are_equal 1 2 3 4

    step "another build of the same version"
    objcopy --add-section .other-build=base.yaml bin/kes other-kes
    for format in deb rpm; do
        local number=4
        [ $format = rpm ] || number=2
        pack ./other-kes "host$number/root/other.$format"
        cp "$root/scripts/ansible/roles/keswick/files/install.sh" host$number/root
        on $number sh /install.sh /other.$format 0 >/dev/null
        cmp files/kes host$number/root/usr/bin/kes
        healthy >/dev/null
        prints '^unchanged$' on $number sh /install.sh /other.$format 0
    done

    step "a removed member gets no secrets from an older copy"
    cp -a kes-cluster with-four
    kes cluster remove node4
    directory=with-four changes_no_host stops_with 'node4 is not a member' deploy
    destroy 4
    succeeds deploy
}

lost_host() {
    destroy 3 && boot 3
    follows guide/run.md 'Replace a node'
    changes_no_host succeeds deploy -e kes_replace=node3
    [ "$(grep -c ' changed=0 ' last.log)" = 3 ] || fail "the second run reports changes"
    are_equal 1 2 3

    step "a volume that is not mounted"
    on 3 "sh -c 'systemctl stop kes && mv /var/lib/kes/data /srv'"
    stops_with '"msg": "Error: node3 is not healthy: it lacks its data.*kes_replace=node3' deploy
    on 3 "sh -c 'systemctl stop kes && rm -rf /var/lib/kes/data && mv /srv/data /var/lib/kes'"
    succeeds deploy
}

dead_host() {
    power_off 3
    kes cert renew >/dev/null
    changes_no_host stops_with 'kes_dead_hosts=node3' deploy
    succeeds deploy -e kes_dead_hosts=node3
    grep -q 'keeps its old admin' last.log
    are_equal 1 2

    step "no restart costs the quorum"
    set_in_cluster 'keep_deleted: 100h'
    changes_no_host stops_with 'cost the quorum' deploy -e 'kes_dead_hosts=node3 kes_restart_serving=true kes_timeout=15'
    sed -i /keep_deleted/d kes-cluster/node?/config.yml
    changes_no_host stops_with 'needs all hosts' upgrade -e 'kes_dead_hosts=node3 kes_package=new.deb'

    step "a new host replaces the dead one"
    boot 5
    kes cluster add --files-only --host 10.77.0.15 node5 >/dev/null
    succeeds deploy -e 'kes_dead_hosts=node3 kes_package=new.deb'
    kes cluster remove node3
    succeeds deploy

    step "the old host returns, and is added"
    power_on 3
    kes access grant reset --preset monitor --out host3/root/srv/reset-access >/dev/null
    on 3 systemctl stop kes
    on 3 "bash -c '. /srv/reset-access/env && kes cluster reset /var/lib/kes/data'"
    kes cluster add --files-only node3 >/dev/null
    succeeds deploy
    healthy | jq -e '[.members[] | select(.voter)] | length == 4'
    are_equal 1 2 3 5

    kes cluster remove node5
    destroy 5
    succeeds deploy
}

add_backup() {
    [ ! -e stored.key ] || return 0
    boot 6
    echo 'kes_backup: {hosts: {10.77.0.16: }}' >>kes-cluster/inventory.yml
    new_recovery_key
    succeeds deploy -e kes_package=new.deb
}

# Restores a node on this machine from the backup folder as it is now, and from the snapshot that the job would add next.
backup_restores() {
    kes cluster snapshot save "lost-$1.snapshot"
    for snapshot in "lost-$1/folder" "lost-$1.snapshot"; do (
        mkdir "lost-$1" && cp -r host6/root/var/lib/kes-backup "lost-$1/folder"
        kes init --from "lost-$1/folder" --recovery-key stored.key --snapshot "$snapshot" --nodes 1 --port 7500 "lost-$1/new" &>last.log
        kes server --config "lost-$1/new/node1/config.yml" &>"lost-$1/log" &
        # shellcheck source=/dev/null
        . "lost-$1/new/admin.env"
        healthy >/dev/null
        kes cluster snapshot restore "$snapshot" &>last.log
        prints "$(jq -r .plaintext key-first.json | tr + .)" kes key decrypt --in key-first.json key-first
        kill $! && wait $! && rm -r "lost-$1"
    ); done
}

# Kills the playbook after each write of a root key file and after the rotation itself. Each time, restores the backup elsewhere, and
# restarts a node.
rotation() {
    add_backup
    cat >bin/interrupting-kes <<END
#!/bin/bash
progress() { sha256sum $work/{kes-cluster/node?,host?/root/etc/kes}/root.key; }
interrupt() { kill -KILL -- "-\$(cat $work/playbook.pid)"; exit 1; }
[ \$# != 0 ] || { progress >$work/progress; exit; }
progress | cmp -s - $work/progress || interrupt
output=\$(kes "\$@") || exit
progress | cmp -s - $work/progress && [[ \$output != rotated* ]] || interrupt
printf %s "\$output"
END
    chmod +x bin/interrupting-kes
    kes cluster snapshot save before-rotation
    kes cluster root-key new --out new.key

    local interruptions=0 code
    while true; do
        interrupting-kes
        set -m
        play rotate-root-key -e kes_new_root_key=new.key -e kes_program=interrupting-kes &
        set +m
        echo $! >playbook.pid
        code=0 && wait $! 2>/dev/null || code=$?
        [ $code = 137 ] || break

        backup_restores $interruptions
        on $((++interruptions % 3 + 1)) systemctl restart kes
        retry 60 kes status --check ready
        healthy >/dev/null
        new_data_key "$interruptions"
    done
    [ "$code $interruptions" = "0 13" ] || fail "exit code $code after $interruptions interruptions: $(last_lines)"

    are_equal 1 2 3
    cmp new.key host1/root/etc/kes/root.key
    kes cluster snapshot save after-rotation
    for snapshot in before-rotation after-rotation; do
        mkdir for-$snapshot
        kes init --from host6/root/var/lib/kes-backup --recovery-key stored.key --snapshot $snapshot for-$snapshot/new >/dev/null
        prints key-first kes cluster snapshot show --key "for-$snapshot/new/node1/root.key" $snapshot
    done
}

wrapped_keys() {
    add_backup
    kes cluster root-key new --out plain.key
    kes cluster root-key split --key plain.key --shares 3 --threshold 2 --out split.key >shares
    changes_no_host stops_with 'deploy/key-shares.md' rotate-root-key -e kes_new_root_key=split.key

    export BAO_ADDR=http://10.77.0.1:8200 BAO_TOKEN=root
    bao server -dev -dev-root-token-id root -dev-listen-address 10.77.0.1:8200 >bao.log 2>&1 &
    retry 30 bao secrets enable transit
    {
        bao write -f transit/keys/root && bao auth enable approle && bao write auth/approle/role/kes token_policies=kes
        bao policy write kes - <<<'path "transit/*" { capabilities = ["read", "update"] }'
    } >/dev/null
    bao write -f -field secret_id auth/approle/role/kes/secret-id >approle.secret
    local service
    service="endpoint: '$BAO_ADDR', approle: {id: $(bao read -field role_id auth/approle/role/kes/role-id), secret: $(<approle.secret)}"
    sed -i "s|^  root_key:|&\n    unseal: {bao: {vault: {$service, transit: {key: root}}}}|" kes-cluster/node?/config.yml
    kes cluster root-key wrap --config kes-cluster/node1/config.yml --key kes-cluster/node1/root.key --out wrapped
    mv kes-cluster/node1/root.key was-plain.key
    for number in 1 2 3; do cp wrapped kes-cluster/node$number/root.key; done
    succeeds deploy
    grep -q 'leaves out the plain text' last.log
    age -d -i stored.key "$(printf '%s\n' host6/root/var/lib/kes-backup/*.directory.age | tail -n 1)" >opened.tar
    grep -qFf wrapped opened.tar && ! search -qF -f was-plain.key -- opened.tar || fail "the backup has the plain root key"

    changes_no_host stops_with 'a plain root key' rotate-root-key -e kes_new_root_key=plain.key
    kes cluster root-key new --config kes-cluster/node1/config.yml --out next-wrapped
    succeeds rotate-root-key -e kes_new_root_key=next-wrapped
    cmp next-wrapped host1/root/etc/kes/root.key
    are_equal 1 2 3
}

restart_all() { for verb in stop start; do for number in 1 2 3; do on $number systemctl $verb kes; done; done; }

# All nodes start with a revoked secret for their unseal service.
revoked_secret() {
    [ -e approle.secret ] || wrapped_keys
    stop_load
    bao write auth/approle/role/kes/secret-id/destroy secret_id=@approle.secret
    restart_all

    bao write -f -field secret_id auth/approle/role/kes/secret-id >next-approle.secret
    sed -i "s/$(<approle.secret)/$(<next-approle.secret)/" kes-cluster/node?/config.yml
    # Let the second node notice its new secret, and complete the quorum, between its reload and its restart.
    cat >bin/late-kes <<'END'
#!/bin/bash
if [[ $* == *--node=node2*check-restart ]]; then
    timeout 120 sh -c 'until kes status --check ready --server https://10.77.0.12:7373; do sleep 0.2; done' &>/dev/null
fi
exec kes "$@"
END
    chmod +x bin/late-kes
    succeeds deploy -e kes_program=late-kes
    are_equal 1 2 3
}

# The nodes reach each other only at other addresses. The first node keeps serving, and the others have restarted.
missing_routes() {
    stop_load
    local routes='' other
    for number in 1 2 3; do
        ip -n host$number link set lo up
        ip -n host$number address add 10.78.0.1$number/24 dev eth0
        for other in 1 2 3; do [ $other = $number ] || ip -n host$number route add unreachable 10.77.0.1$other; done
        routes+="'10.77.0.1$number:7374': '10.78.0.1$number:7374', "
    done
    set_in_cluster "routes: {${routes%, }}"
    retry 60 mentions 'no quorum' kes cluster status
    changes_no_host stops_with 'kes_restart_serving=true' deploy -e kes_timeout=10

    for number in 2 3; do on $number systemctl restart kes; done
    succeeds deploy
    are_equal 1 2 3

    step "only a restart of serving nodes helps"
    for number in 1 2 3; do
        ip -n host$number address del 10.78.0.1$number/24 dev eth0
        ip -n host$number route flush type unreachable
    done
    sed -i '/^  routes:/d' kes-cluster/node?/config.yml
    retry 60 mentions 'no quorum' kes cluster status
    succeeds deploy -e kes_restart_serving=true
    are_equal 1 2 3
}

restore() {
    stop_load
    add_backup
    kes access grant leaky --keys 'key-*' && kes access grant alice --preset admin && rm -r alice-access
    kes key rotate minio-default && echo last | mc pipe --quiet store/bucket/last
    new_data_key last
    retry 240 prints 'without a snapshot: 0' kes cluster snapshot ls
    # The exit code is 3 for some minutes after a replacement, because the former member cannot confirm.
    kes access revoke leaky || [ $? = 3 ]

    # Only the timer copies the files.
    local revoked
    revoked=$(date -u +%Y%m%dT%H%M%SZ)
    has_later_copy() { [[ $(find host6/root/var/lib/kes-backup -name '*.snapshot' | sed 's/.*-//' | sort | tail -n 1) > ${revoked}~ ]]; }
    retry 240 has_later_copy
    chroot --userspec=admin host6/root grep -Eq '^kes_backup_last_success_timestamp_seconds.* [1-9]' /var/cache/kes-backup/kes-backup.prom

    follows operate/backup.md 'Copy the audit logs'
    # The search exits with 1 if an earlier job has killed a node, because that leaves a gap in its log.
    { kes audit search mnt/backup/audit-* || true; } >audit.txt
    grep -q 'create  *key-last' audit.txt
    if ! follow operate/backup.md 'The recovery key'; then
        grep -q "opens only with service 'bao'" last.log
        prints Opened kes backup --check host6/root/var/lib/kes-backup --recovery-key stored.key --config kes-cluster/node1/config.yml
    fi

    for number in 1 2 3; do on $number systemctl stop kes && on $number "sh -c 'mv /var/lib/kes/data* /srv'"; done
    stops_with 'mount the volumes' deploy -e kes_timeout=10
    kes cluster status --json | jq -e '.cluster_id == ""'

    for number in 1 2 3; do destroy $number && boot $number; done
    rm -r kes-cluster backup-access
    mv minio-access sidecar-access
    # The other blocks need hosts with MinIO. guide.sh runs them.
    for title in '2. Fetch the backup' '3. Write the files of the nodes' '4. Restore the snapshot'; do
        follows guide/restore.md "$title"
    done
    grep -q 'kes access grant alice --preset admin' last.log
    follows guide/restore.md '5. Check the access'
    as_admin
    changes_no_host succeeds restore
    # shellcheck source=/dev/null
    (. leaky-access/env && ! kes key dek key-last) || fail "the revoked client is back"
    on 6 systemctl start kes-backup
    grep -q "^  id: $(healthy | jq .cluster_id)" host3/root/etc/kes/config.yml
    retry 60 prints first mc cat store/bucket/first
    prints last mc cat store/bucket/last
}

for job in "${chosen[@]}"; do
    [ "$job" != guide ] || continue
    step "$job"
    "$job"
    decrypts
done
stop_load

step "no secret is in the output or in a journal"
for number in 1 2 3; do on $number journalctl >>all.log; done
find . -maxdepth 3 \( -name '*.key' -o -name '*.apikey' -o -name '*.secret' -o -name '*.plain.*' \) -type f | while read -r file; do
    grep -E '^[^ ]{32,}$' "$file"
    base64 -w 0 "$file" | cut -c 1-120
done >secrets
! search -qF -f secrets -- all.log || fail "the output has a secret"
step "all of it works"
