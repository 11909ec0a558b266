#!/usr/bin/env bash
# Runs the playbooks against four MinIO hosts with the real systemd, sshd and packages, while a client uploads. Needs root.
#
#     cluster-tests/rigs/ansible/stores.sh KES PREVIOUS-KES MINIO MC [JOB]...
#
# All paths are absolute. Without a JOB, all of them run, each with its own hosts.
set -euo pipefail
cd "$(dirname "$0")/../../.."
if [ $# != 5 ]; then
    jobs=("${@:5}")
    [ $# != 4 ] || jobs=(interruptions static_key hand_made)
    for job in "${jobs[@]}"; do cluster-tests/rigs/ansible/stores.sh "${@:1:4}" "$job"; done
    exit
fi
. cluster-tests/rigs/common/manual-blocks.sh
. cluster-tests/rigs/compatibility/releases.sh
. cluster-tests/rigs/ansible/hosts.sh
. "$root/cluster-tests/rigs/ansible/follow.sh"
. "$root/cluster-tests/rigs/ansible/minio.sh"
: "${KES_ISOLATED:?}"
previous=$2 minio=$3 package=keswick.deb restart=(-e kes_restart_store=true)
ln -s "$1" bin/kes
ln -s "$4" bin/mc
pack "$1" $package
dpkg-deb --extract $package unpacked

store_state() {
    find host2?/root/{etc/{default/minio*,kes-access,systemd/system},usr/bin/kes} -type f -exec sha256sum {} + 2>/dev/null || true
    pids_of minio kes-sidecar@minio
}
changes_no_store() { # COMMAND...
    local before
    before=$(store_state)
    "$@"
    [ "$before" = "$(store_state)" ] || fail "$* has changed a host of MinIO"
}
changes_nothing() { # ARGUMENT...
    changes_no_store succeeds deploy "$@"
    [ "$(grep -c ' changed=0 ' last.log)" = 8 ] || fail "a repeated run reports changes: $(grep -A 12 '^changed' last.log)"
}
refuses() { changes_no_store stops_with "$1" deploy -e kes_package=$package "${restart[@]}" "${@:2}"; } # PATTERN ARGUMENT...

# Checks a refusal while a host has a further line in a file, which is then put back.
refuses_with_line() { # PATTERN FILE LINE
    cp "$2" saved
    echo "$3" >>"$2"
    on 22 systemctl daemon-reload
    refuses "$1"
    cp saved "$2"
    on 22 systemctl daemon-reload
}

# Kills the playbook before or after the plan of a stage, and cuts the power of one of MinIO's hosts.
interrupt() { # before|after STAGE HOST
    step "a stop $1 the plan of the stage '$2', and a reboot"
    cat >bin/interrupting-kes <<END
#!/bin/bash
[[ \$* == *plan-services ]] || exec kes "\$@"
request=\$(cat)
[ "\$(jq -r .stage <<<"\$request")" = $2 ] || exec kes "\$@" <<<"\$request"
[ $1 = before ] || kes "\$@" <<<"\$request" >/dev/null
kill -KILL -- "-\$(cat $work/playbook.pid)"
END
    chmod +x bin/interrupting-kes
    set -m
    play deploy -e kes_package=$package -e kes_program=interrupting-kes "${restart[@]}" &
    set +m
    echo $! >playbook.pid
    wait $! 2>/dev/null && fail "the playbook was not stopped" || [ $? = 137 ] || fail "$(last_lines)"

    power_off "$3" && power_on "$3"
}

interruptions() {
    start_minio_hosts
    for number in 1 2 3 6; do boot $number; done
    follows guide/production.md '2. Write the files'
    start_client
    changes_no_store succeeds deploy --check -e kes_package=$package "${restart[@]}"
    for change in 'kes key create --if-missing' 'start the backup timer' 'start the sidecar' 'edit /etc/default/minio' 'restart minio'; do
        shows "$change"
    done
    [ ! -e minio-access ] && [ ! -e host6/root/usr/bin/kes ] || fail "the check has made changes"

    step "an unconfirmed recovery key blocks the first switch"
    mv stored.key confirmed.key
    jq '.unconfirmed = .recipient | .recipient = null' kes-cluster/recovery.json >record && mv record kes-cluster/recovery.json
    refuses 'not confirmed'
    mv confirmed.key stored.key && kes recovery-key confirm <stored.key

    interrupt before backup 21
    interrupt after backup 22
    interrupt before sidecars 23
    interrupt before settings 24
    ! search -q MINIO_KMS -- host2?/root/etc/default/minio || fail "MinIO has settings before its restart"
    interrupt before restart 21
    interrupt before wait 22
    succeeds deploy "${restart[@]}"
    check_minio
    changes_nothing "${restart[@]}"

    step "a dead backup machine and a dead host of MinIO don't block a node's repair"
    as_admin
    power_off 6 && power_off 24
    destroy 3 && boot 3
    stops_with '10.77.0.124 is unreachable' deploy -e kes_package=$package -e kes_replace=node3 --timeout 2
    shows '^10.77.0.16 .* failed=1'
    kes cluster status --wait >/dev/null
    succeeds deploy -e kes_dead_hosts=10.77.0.16,10.77.0.124
    power_on 6 && power_on 24

    step "a new member reaches the sidecars without a restart"
    local before
    retry 120 mc cat store/invoices/old
    before=$(pids_of minio kes-sidecar@minio)
    boot 4
    prints 'deploy.yml -e kes_package' kes cluster add --files-only --host 10.77.0.14 node4
    succeeds deploy -e kes_package=$package
    [ "$before" = "$(pids_of minio kes-sidecar@minio)" ] || fail "a service was restarted"
    for number in 1 2 3; do ip -n host24 route add unreachable 10.77.0.1$number; done
    MC_HOST_store=http://alice:alice-secret@10.77.0.124:9000 retry 60 mc cat store/invoices/new1
    ip -n host24 route flush type unreachable
    grep -q 10.77.0.14 host6/root/etc/kes-access/backup/service.env

    step "a revoked API key stays revoked, and a new one needs a restart"
    as_admin
    kes identity rm "$(kes identity of minio-access/apikey)" || [ $? = 3 ]
    refuses 'was revoked'
    kes access grant minio --out new-access >/dev/null
    rm -r minio-access
    refuses "'minio-access' is not beside"
    mv new-access minio-access
    changes_no_store stops_with 'need a restart of MinIO' deploy
    start_client
    succeeds deploy "${restart[@]}"
    check_minio
}

static_key() {
    local page=deploy/from-static-key.md defaults=host22/root/etc/default/minio had_rule=1
    export MINIO_KMS_SECRET_KEY
    MINIO_KMS_SECRET_KEY=my.key:$(head -c 32 /dev/urandom | base64)
    start_minio_hosts "MINIO_KMS_SECRET_KEY=$MINIO_KMS_SECRET_KEY" MINIO_KMS_AUTO_ENCRYPTION=on
    mc encrypt set sse-kms my.key store/invoices
    for number in 1 2 3 6; do boot $number; done
    start_client
    follows guide/production.md '2. Write the files'
    changes_no_store follows $page 'Start the nodes'
    shows 'MinIO may have a key already'
    as_admin
    [ -z "$(kes key ls -q)" ] || fail "the playbook has created a key"

    step "the hosts"
    power_off 24
    ! play deploy "${restart[@]}" --timeout 2 && shows '10.77.0.124 is unreachable'
    power_on 24
    refuses_with_line 'names 5 servers' $defaults 'MINIO_VOLUMES=http://10.77.0.{121...125}:9000/disk'
    refuses_with_line 'differ from those on' $defaults MINIO_KMS_SECRET_KEY=my.key:other
    refuses_with_line 'has MINIO_KMS_SERVER' $defaults MINIO_KMS_SERVER=https://kms.example.org
    echo "export MINIO_KMS_SECRET_KEY='$MINIO_KMS_SECRET_KEY'" >host22/root/srv/config.env
    refuses_with_line 'KMS variables in MINIO_CONFIG_ENV_FILE' $defaults MINIO_CONFIG_ENV_FILE=/srv/config.env
    refuses_with_line 'a script or a container' host22/root/usr/lib/systemd/system/minio.service \
        $'[Service]\nExecStart=\nExecStart=/bin/sh -c "exec minio server"'

    step "another name, and another key under the same name"
    local flags=(--preset object-store --sidecar --service-dir /etc/kes-access/minio)
    kes key create minio-default
    head -c 32 /dev/urandom | base64 | kes key import my.key --allow-dots --in -
    kes access grant minio --keys 'my.key,minio-*' --default-key minio-default --no-protect "${flags[@]}" >/dev/null
    refuses "has the default key 'my.key'"
    kes access grant minio --default-key my.key >/dev/null
    refuses 'is not the static key'
    kes access revoke minio >/dev/null && rm -r minio-access
    name=my.key follows $page 'If MinIO started first'
    edit='s/--allow-dots/& --yes/' follows $page 'Import the key'
    name=my.key follows $page 'Switch MinIO' 1

    step "a failed node, and a failed backup job"
    on 3 systemctl stop kes
    changes_no_store stops_with 'needs a healthy cluster' roles/update-services -e kes_first_stage=backup -e kes_package=$package "${restart[@]}"
    on 3 systemctl start kes
    on 6 systemctl mask --runtime kes-backup.service
    refuses 'Repair the backup job'
    on 6 systemctl unmask --runtime kes-backup.service

    interrupt before restart 23
    follows $page 'Switch MinIO' 2
    check_minio
    grep -q "^#MINIO_KMS_SECRET_KEY=" $defaults
    changes_nothing "${restart[@]}"

    step "the way back"
    for number in "${minio_hosts[@]}"; do host=$number edit=s/UNIT/minio/ follows deploy/minio.md 'Undo the switch'; done
    for number in "${minio_hosts[@]}"; do on "$number" systemctl restart --no-block minio; done
    start_client
    check_minio
    changes_no_store succeeds deploy
    ! search -qF "${MINIO_KMS_SECRET_KEY#*:}" -- all.log || fail "the output has the static key"
}

# Sets up all hosts with the previous release, as its guide says.
set_up_by_hand() {
    mkdir released
    git -C "$root" archive "$previous_commit" scripts src/docs | tar -x -C released
    pack "$previous" old.deb "$previous_version" "$work/released"
    mv bin/kes bin/new-kes && ln -s "$previous" bin/kes
    mv unpacked new-unpacked && dpkg-deb --extract old.deb unpacked
    printf '#!/bin/sh\nexec %s "$@"\n' "$(command -v ssh) -F $work/ssh.conf" >ssh
    printf '#!/bin/sh\nexec %s "$@"\n' "$(command -v scp) -S $work/bin/ssh" >scp
    install ssh scp bin

    local root=$work/released package=old.deb page=guide/production.md
    follows $page '2. Start the nodes'
    as_admin
    follows $page '3. Create the key and grant access'
    follows $page '4. Set up the backup' 1
    follows $page '5. Connect MinIO'
    for number in "${minio_hosts[@]}"; do
        edit="s/minio1\./minio${number#2}./" follows $page 'On each MinIO host' 1
        blocks $page 'On each MinIO host' properties >>"host$number/root/etc/default/minio"
        blocks $page 'On each MinIO host' ini | install -D -m 0644 /dev/stdin "host$number/root/etc/systemd/system/minio.service.d/override.conf"
        on "$number" systemctl daemon-reload
    done
    follows $page 'Restart all hosts at once'
    retry 120 mc encrypt set sse-kms minio-default store/invoices

    mv bin/new-kes bin/kes
    rm -r unpacked && mv new-unpacked unpacked
}

hand_made() {
    local before
    start_minio_hosts
    for number in 1 2 3 6; do boot $number; done
    set_up_by_hand
    start_client

    step "the inventory of the previous release"
    changes_no_store succeeds deploy
    ! search -i 'warning.*pattern' -- last.log || fail "Ansible warns of the missing groups"

    step "the hosts are adopted"
    blocks guide/run.md Upgrade yaml | sed 's/backup.example.org/10.77.0.16/; s/minio\[1:4\].example.org/10.77.0.[121:124]/' >>kes-cluster/inventory.yml
    changes_nothing "${restart[@]}"

    step "the upgrade"
    before=$(pids_of minio)
    changes_no_store succeeds upgrade -e kes_package=$package
    shows 'keeps its release'
    follows guide/run.md Upgrade
    for number in 1 6 "${minio_hosts[@]}"; do cmp unpacked/usr/bin/kes "host$number/root/usr/bin/kes"; done
    [ "$before" = "$(pids_of minio)" ] || fail "the upgrade has restarted MinIO"
    changes_no_store succeeds upgrade -e kes_package=$package "${restart[@]}"
    check_minio

    step "the cluster gets a recovery key"
    prints 'there is no recovery key' kes overview
    new_recovery_key
    changes_no_store succeeds deploy
    follows operate/backup.md 'The recovery key'
    ! kes overview | grep 'recovery key\|backup folder' || fail "the overview misses the key"

    step "a restore leaves the MinIO of a working cluster alone"
    on 6 systemctl start kes-backup
    for number in 7 8 9; do boot $number; done
    kes init --from kes-cluster --snapshot host6/root/var/lib/kes-backup --hosts 10.77.0.17,10.77.0.18,10.77.0.19 moved >/dev/null
    directory=moved changes_no_store stops_with 'reaches a cluster that works' restore -e kes_package=$package

    kes init --from kes-cluster --snapshot host6/root/var/lib/kes-backup same >/dev/null
    directory=same stops_with 'has the data of a former node' restore -e kes_keep=directory
    diff -r kes-cluster/node1 host1/root/etc/kes

    step "a restore on other hosts, while one of MinIO's hosts is down"
    for number in 1 2 3; do destroy $number; done
    power_off 24
    directory=moved stops_with 'The cluster is restored.*kes_dead_hosts=10.77.0.124' restore -e kes_package=$package --timeout 2
    prints '^0$' on 21 systemctl show -P MainPID minio
    directory=moved succeeds deploy "${restart[@]}" -e kes_dead_hosts=10.77.0.124
    reads old new1
    power_on 24
    directory=moved succeeds deploy "${restart[@]}"
    start_client
    check_minio
    directory=moved changes_no_store succeeds restore
}

step "$5"
"$5"
step "no secret is in the output"
! search -qF -e test-password -e "$(<minio-access/apikey)" -e "$(<backup-access/apikey)" -- all.log || fail "the output has a secret"
step "all of it works"
