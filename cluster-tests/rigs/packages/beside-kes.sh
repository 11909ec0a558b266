#!/usr/bin/env bash
# Checks that the packages, the archive and the playbooks leave MinIO KES alone, on hosts with the real systemd. Needs root.
#
#     cluster-tests/rigs/packages/beside-kes.sh KES PREVIOUS-KES [JOB]...
#
# All paths are absolute. Without a JOB, all of them run. PREVIOUS-KES is the program of the previous release.
# In /usr/local/bin, it also stands in for MinIO KES. The job `guide` is from-kes.sh, which has its own hosts.
set -euo pipefail
cd "$(dirname "$0")/../../.."
if [ -z "${KES_ISOLATED:-}" ] && [[ $# == 2 || " ${*:3} " == *' guide '* ]]; then
    . cluster-tests/rigs/object-store/install.sh
    . cluster-tests/rigs/keystores/servers.sh
    cluster-tests/rigs/packages/from-kes.sh "$1" "$minio" "$mc" "$KES_TEST_OPENBAO"
    [ "${*:3}" != guide ] || exit 0
fi
. cluster-tests/rigs/common/manual-blocks.sh
. cluster-tests/rigs/compatibility/releases.sh
. cluster-tests/rigs/ansible/hosts.sh
: "${KES_ISOLATED:?}"
docs=$root/src/docs
chosen=("${@:3}")
[ $# -gt 2 ] || chosen=(empty_host beside other_units own_service overwritten_unit foreign_program replacement archive playbooks)

ln -s "$1" bin/kes
cp "$2" released-kes
mkdir released unit-owner packages
git -C "$root" archive "$previous_commit" scripts | tar -x -C released
# The packages of 0.8.0 own the path of MinIO KES's unit. Their scripts matter here, and not their program.
git -C "$root" archive "$(commit_of_release 0.8.0)" scripts | tar -x -C unit-owner
for format in deb rpm; do
    pack "$2" "packages/released.$format" "$previous_version" "$work/released"
    pack "$2" "packages/unit-owner.$format" 0.8.0 "$work/unit-owner"
    pack "$1" "packages/first.$format" 100.0.0
    pack "$1" "packages/next.$format" 101.0.0
done

# The server of all jobs is a cluster of one node on host 1.
"$work/released-kes" init --hosts 10.77.0.11 one-node >/dev/null
# shellcheck source=/dev/null
. one-node/admin.env
disk=$work/host1/root

cat >foreign.service <<'END'
[Unit]
Description=Stand-in for MinIO KES
AssertFileIsExecutable=/usr/local/bin/kes
[Service]
User=kes
WorkingDirectory=/etc/kes
ExecStart=/usr/local/bin/kes server --config=/etc/kes/config.yaml
Restart=always
[Install]
WantedBy=multi-user.target
END

# Runs standard input as a script of root on host 1, in the folder /root.
run() {
    { echo 'cd /root' && cat; } >"$disk/script.sh"
    on 1 bash -eo pipefail /script.sh
}
# Replaces host 1 by a new one, which has the node's files in /root/node1.
new_host() {
    [ -z "${containers[1]:-}" ] || destroy 1
    boot 1
    ip -n host1 link set lo up
    cp -R one-node/node1 "$disk/root"
    [ "$format" = deb ] || prepare_rpm 1
}
reboot_host() { power_off 1 && power_on 1; }

install_package() { # NAME
    cp "packages/$1.$format" "$disk/package.$format"
    case $format in
    deb) on 1 dpkg --install /package.deb ;;
    rpm) on 1 rpm --upgrade --oldpackage --replacepkgs /package.rpm ;;
    esac 2>&1 | tee package.log || return
    # rpm succeeds even if a script has failed after the installation.
    ! grep -q 'scriptlet failed' package.log
}
remove_package() { if [ "$format" = deb ]; then on 1 dpkg --purge keswick; else on 1 rpm --erase keswick; fi; }

pid_of() { on 1 systemctl show -P MainPID "$1"; } # UNIT
program_of() { on 1 readlink "/proc/$(pid_of "$1")/exe"; } # UNIT
new_data_key() { retry 120 kes key create my-key && kes key dek my-key >dek.json; }
decrypts() {
    retry 120 kes key decrypt my-key "$(jq -r .ciphertext dek.json)"
    [ "$(jq .plaintext <<<"$last_output")" = "$(jq .plaintext dek.json)" ] || fail "the server has another key"
}
serves_with() { # PROGRAM
    decrypts
    prints "^$1\$" program_of kes
    prints '^enabled$' on 1 systemctl is-enabled kes
}

# Prepares the stand-in's program, user and files. The user has no group `kes`.
add_foreign_files() {
    install released-kes "$disk/usr/local/bin/kes"
    run <<'END'
id kes >/dev/null 2>&1 || useradd --system --no-user-group kes
install -d -o kes -m 0750 /etc/kes /var/lib/kes /var/backups/kes /var/log/kes
install -o kes -m 0600 node1/* /etc/kes
mv /etc/kes/config.yml /etc/kes/config.yaml
END
}
start_service() { on 1 systemctl daemon-reload && on 1 systemctl enable --quiet --now kes && new_data_key; }
start_foreign() { # FOLDER-OF-THE-UNIT
    add_foreign_files
    cp foreign.service "$disk$1/kes.service"
    start_service
}

# Prints the process, unit, program, user and files of the service.
service_state() {
    run <<'END'
systemctl show -p MainPID -p ActiveState -p UnitFileState -p FragmentPath kes
systemctl cat kes
getent passwd kes
sha256sum /usr/local/bin/kes /etc/kes/*
stat -c '%n %u %g %a' /etc/kes /etc/kes/* /var/lib/kes
END
}
keeps_service() { # COMMAND...
    local before after
    before=$(service_state)
    "$@"
    after=$(service_state)
    diff <(echo "$before") <(echo "$after") || fail "$* has changed the service"
}
restarts() { # UNIT COMMAND...
    local before
    before=$(pid_of "$1")
    [ "$before" != 0 ] || fail "$1 does not run"
    "${@:2}"
    [[ $(pid_of "$1") != @(0|"$before") ]] || fail "${*:2} has not restarted $1"
}
keeps_foreign_throughout() {
    keeps_service install_package first
    keeps_service install_package next
    keeps_service remove_package
    reboot_host
    serves_with /usr/local/bin/kes
}

follow() { commands "$docs/$1" "${@:2}" | run; } # PAGE TITLE [LANGUAGE NUMBER]
first_start() { follow start/installation.md Packages sh 2; }

# Follows the manual's first start until it has a key, and checks that a second one stops.
starts_once() {
    first_start >/dev/null
    follow start/installation.md Packages sh 3
    on 1 mv /root/kes-cluster /root/kept
    local before
    before=$(sha256sum "$disk"/etc/kes/*)
    rejects differ first_start
    [ "$before" = "$(sha256sum "$disk"/etc/kes/*)" ] || fail "the second start has changed /etc/kes"
}

empty_host() {
    install_package first
    prints '^0$' pid_of kes
    starts_once
}

as_minio() { run <<<"set -a && . /etc/kes-access/minio/service.env && KES_CA_FILE=\$MINIO_KMS_KES_CAPATH /usr/bin/kes $*"; }

beside() {
    start_foreign /lib/systemd/system
    keeps_service install_package first
    grep -q 'is left as it is' package.log
    grep -q 'type /usr/bin/kes' package.log

    step "the documented sidecar works, and the first start stops"
    rm -rf minio-access
    bash -e <(commands "$docs/deploy/sidecar.md" "Connect MinIO by hand") >/dev/null
    cp -R minio-access "$disk/root"
    keeps_service run < <(commands "$docs/deploy/sidecar.md" "Start the sidecar" | sed s/store/minio/g)
    retry 60 as_minio key dek minio-default
    keeps_service rejects '/etc/kes/config.yml' first_start

    step "upgrade, reboot, removal, reboot"
    keeps_service restarts kes-sidecar@minio install_package next
    reboot_host
    serves_with /usr/local/bin/kes
    retry 60 prints '^/usr/bin/kes$' program_of kes-sidecar@minio
    keeps_service remove_package
    prints '^0$' pid_of kes-sidecar@minio
    [ -z "$(find "$disk/etc/systemd" "$disk/usr/lib/systemd" -name 'kes-sidecar*' -o -name '*keswick*')" ] || fail "files are left"
    reboot_host
    serves_with /usr/local/bin/kes
}

other_units() {
    step "a unit in /etc"
    start_foreign /etc/systemd/system
    keeps_foreign_throughout

    step "a stopped service stays enabled"
    on 1 systemctl stop kes
    keeps_foreign_throughout

    step "a unit of another package"
    new_host
    add_foreign_files
    echo '{name: minio-kes, arch: all, version: "1", maintainer: test,
        contents: [{src: foreign.service, dst: /usr/lib/systemd/system/kes.service}]}' >foreign.yaml
    "$cache/nfpm" package --config foreign.yaml --target "packages/foreign.$format" >/dev/null
    install_package foreign
    start_service
    keeps_foreign_throughout

    step "a drop-in file for the package's unit"
    new_host
    install_package first
    add_foreign_files
    mkdir "$disk/etc/systemd/system/kes.service.d"
    { printf '[Service]\nExecStart=\n' && grep ^ExecStart foreign.service; } >"$disk/etc/systemd/system/kes.service.d/program.conf"
    start_service
    keeps_foreign_throughout
}

own_service() {
    install_package released
    on 1 "sh -c 'install -o kes -g kes -m 0600 /root/node1/* /etc/kes'"
    start_service

    step "upgrade from the released package, downgrade, upgrade, and reinstallation"
    local package
    for package in first released first next next; do
        restarts kes install_package $package
        serves_with /usr/bin/kes
    done
    reboot_host
    serves_with /usr/bin/kes

    step "an upgrade starts no stopped service, and a removal disables it"
    on 1 systemctl stop kes
    install_package first
    prints '^0$' pid_of kes
    remove_package
    [ -z "$(find "$disk/etc/systemd" "$disk/usr/lib/systemd" -name 'kes.service*')" ] || fail "the unit is left"

    step "the operator's unit, whose script starts the program"
    install_package first
    printf '#!/bin/sh\n/usr/bin/kes server --config /etc/kes/config.yml\n' | install /dev/stdin "$disk/usr/local/bin/start-server"
    sed '/^Assert/d; s|^ExecStart=.*|ExecStart=/usr/local/bin/start-server|' foreign.service >own.service
    cp own.service "$disk/lib/systemd/system/kes.service"
    on 1 systemctl daemon-reload
    on 1 systemctl enable --quiet --now kes
    decrypts
    restarts kes install_package next
    decrypts
    remove_package
    prints '^0$' pid_of kes
    rejects '^disabled$' on 1 systemctl is-enabled kes
    cmp own.service "$disk/lib/systemd/system/kes.service"
}

# The package of 0.8.0 has overwritten the unit, and the operator has restored it.
overwritten_unit() {
    install_package unit-owner
    start_foreign /lib/systemd/system
    keeps_foreign_throughout
}

foreign_program() {
    step "the first installation"
    sed 's|/usr/local/bin|/usr/bin|' foreign.service >"$disk/lib/systemd/system/kes.service"
    add_foreign_files
    install released-kes "$disk/usr/bin/kes"
    start_service
    keeps_service rejects 'would be overwritten. Nothing was changed' install_package first
    cmp released-kes "$disk/usr/bin/kes"
    [ ! -e "$disk/usr/share/keswick" ] && ! search -q ^kes: -- "$disk/etc/group" || fail "the refused package has changed the host"

    step "the advice of the refusal"
    cp foreign.service "$disk/lib/systemd/system/kes.service"
    run <<<'systemctl daemon-reload && systemctl restart kes && rm /usr/bin/kes'
    decrypts
    keeps_service install_package first

    step "another program has replaced the package's"
    on 1 install /usr/bin/sleep /usr/bin/kes
    keeps_service rejects 'would be overwritten' install_package next
    keeps_service rejects 'would be deleted' remove_package
    cmp "$disk"/usr/bin/{sleep,kes}
}

replacement() {
    start_foreign /lib/systemd/system
    step "the switch stops without Keswick"
    keeps_service rejects '/usr/bin/kes' follow deploy/from-minio-kes.md Switch

    step "switch, upgrade, and reboot"
    install_package first
    follow deploy/from-minio-kes.md Switch
    serves_with /usr/bin/kes
    keeps_service rejects 'exists|not replacing' follow deploy/from-minio-kes.md Switch
    restarts kes install_package next
    reboot_host
    serves_with /usr/bin/kes

    step "go back"
    follow deploy/from-minio-kes.md "Go back"
    serves_with /usr/local/bin/kes
    cmp released-kes "$disk/usr/local/bin/kes"
    keeps_service remove_package
}

# Follows the section "Archives", with an archive of the files that `pack` has collected.
install_archive() {
    local name
    name=$(commands "$docs/start/installation.md" Archives sh 1 | grep -Eom1 'keswick-[^ ]*\.tar\.gz')
    tar --transform="s|^\.|${name%.tar.gz}|" -C files -cf "$disk/root/$name" .
    follow start/installation.md Archives
}

archive() {
    step "beside MinIO KES"
    start_foreign /lib/systemd/system
    keeps_service install_archive
    cmp files/kes "$disk/usr/bin/kes"
    on 1 install /usr/bin/sleep /usr/bin/kes
    prints 'Not installed' follow start/installation.md Archives sh 1
    cmp "$disk"/usr/bin/{sleep,kes}

    step "on an empty host"
    new_host
    install_archive
    starts_once
    local before
    before=$(sha256sum "$disk"/etc/kes/*)
    install_archive
    [ "$before" = "$(sha256sum "$disk"/etc/kes/*)" ] || fail "the second installation has changed /etc/kes"

    step "the package replaces the archive"
    rejects 'from an archive, delete the file' install_package first
    on 1 rm /usr/bin/kes
    restarts kes install_package first
}

play() { # NAME
    ansible-playbook -i three-nodes/inventory.yml "$root/scripts/ansible/$1.yml" -e kes_pause=0 -e kes_package=packages/first.deb </dev/null
}
# Checks that a playbook stops, and changes neither host 1 nor the empty hosts 2 and 3, which it would change first.
playbook_stops() { # PATTERN NAME
    keeps_service rejects "$1.*No host was changed" play "$2"
    [ -z "$(find host[23]/root/{etc,usr/bin,var/cache} -maxdepth 1 -name 'kes*')" ] || fail "the playbook has changed an empty host"
}

playbooks() {
    boot 2
    boot 3
    kes init --hosts 10.77.0.12,10.77.0.13,10.77.0.11 three-nodes >/dev/null
    start_foreign /lib/systemd/system
    playbook_stops 'kes.service runs another program' deploy

    step "the service is stopped, or has another name"
    on 1 systemctl stop kes
    playbook_stops 'kes.service runs another program' deploy
    on 1 systemd-run --unit other --uid kes /usr/local/bin/kes server --config /etc/kes/config.yaml
    decrypts
    install_package first
    run <<<'systemctl disable kes && cp /usr/share/keswick/kes.service /lib/systemd/system && systemctl daemon-reload'
    playbook_stops 'a KES server outside kes.service' deploy
    on 1 systemctl stop other

    step "another /usr/bin/kes"
    on 1 install /usr/bin/sleep /usr/bin/kes
    playbook_stops '/usr/bin/kes is not Keswick' deploy

    step "an upgrade of a host with the archive"
    new_host
    start_foreign /lib/systemd/system
    install_archive
    follow deploy/from-minio-kes.md Switch
    decrypts
    playbook_stops 'would overwrite /usr/bin/kes' upgrade

    step "a host with the package, after MinIO KES is removed"
    new_host
    start_foreign /lib/systemd/system
    install_package first
    playbook_stops 'kes.service runs another program' upgrade
    run <<<'systemctl disable --now kes && rm -r /lib/systemd/system/kes.service /etc/kes /var/lib/kes && systemctl daemon-reload'
    (
        # shellcheck source=/dev/null
        . three-nodes/admin.env
        play deploy >play.log || fail "$(tail -n 30 play.log)"
        kes cluster status --wait
    )
    destroy 2
    destroy 3
}

for job in "${chosen[@]}"; do
    [ "$job" != guide ] || continue
    for format in deb rpm; do
        [[ $format = deb || $job != @(archive|playbooks) ]] || continue
        step "$job, with the .$format package"
        new_host
        "$job"
    done
done
step "all of it works"
