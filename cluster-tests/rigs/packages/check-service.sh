#!/usr/bin/env bash
# Checks the .deb and .rpm packages and the systemd service, following the manual.
# check.sh runs this script inside a minimal Debian system.
set -euo pipefail
cd /release

# shellcheck source=cluster-tests/rigs/packages/follow-manual.sh
. ./follow-manual.sh

ready() { retry 10 kes status --check ready; }

# Installs the package with the function `install`, and checks the first start, the sandbox, restart and upgrade.
check() {
    step "install"
    install
    kes --version
    [ -x /usr/share/keswick/read-snapshot.py ] || fail "the package lacks read-snapshot.py"
    systemctl is-active kes && fail "it started without a configuration"

    step "the documented first start"
    # Skip the manual's install command, because the package is already installed.
    commands installation.md Packages | grep -v ' install \./' >first-start.sh
    echo "127.0.1.1 $(hostname)" >>/etc/hosts
    timeout 120 bash -euxo pipefail first-start.sh
    # shellcheck source=/dev/null
    . kes-cluster/admin.env
    data_key=$(kes key dek my-app-key)
    echo "$data_key"

    step "a scheduled snapshot"
    timeout 120 sh -c 'until ls /var/backups/kes/*.snapshot 2>/dev/null; do sleep 1; done' || fail "it writes no snapshot"
    kes cluster snapshot show /var/backups/kes/*.snapshot

    step "user, limits and sandbox"
    pid=$(systemctl show -P MainPID kes)
    grep -E '^(Uid|CapEff|NoNewPrivs|Seccomp|VmLck)' "/proc/$pid/status"
    [ "$(stat -c %U "/proc/$pid")" = kes ] || fail "it does not run as kes"
    grep -q '^CapEff:.0*$' "/proc/$pid/status" || fail "it has capabilities"
    if (ulimit -l unlimited) 2>/dev/null; then
        journalctl -u kes | grep -q 'MLock *enabled' || fail "its memory is not locked"
    else
        echo "not checked, as this machine lets nobody raise limits: locked memory"
    fi
    journalctl -u kes | grep -iE 'denied|not permitted|read-only' && fail "the sandbox is in its way"

    step "the documented sidecar"
    commands sidecar.md "Connect MinIO by hand" >sidecar.sh
    commands sidecar.md "Start the sidecar" | sed s/store/minio/g >>sidecar.sh
    bash -euxo pipefail sidecar.sh
    retry 10 as_minio key dek minio-default
    sidecar=$(systemctl show -P MainPID kes-sidecar@minio)

    step "reload, restart, upgrade"
    systemctl reload kes
    systemctl restart kes
    ready
    install
    ready
    [ "$(systemctl show -P MainPID kes)" != "$pid" ] || fail "it was not restarted"
    decrypt
    [ "$(systemctl show -P MainPID kes-sidecar@minio)" != "$sidecar" ] || fail "the sidecar was not restarted"
    retry 10 as_minio key dek minio-default
}

# Runs `kes` as a service of another user, with MinIO's variables. `--wait` would need D-Bus, which this system lacks.
as_minio() {
    # shellcheck disable=SC2016 # The service's shell expands the variables.
    systemd-run --quiet --service-type oneshot --uid nobody -p EnvironmentFile=/etc/kes-access/minio/service.env \
        sh -c 'KES_CA_FILE=$MINIO_KMS_KES_CAPATH kes "$@"' sh "$@"
}

decrypt() {
    value() { sed "s/.*\"$1\":\"\([^\"]*\)\".*/\1/"; }
    [ "$(kes key decrypt my-app-key "$(value ciphertext <<<"$data_key")" | value plaintext)" \
        = "$(value plaintext <<<"$data_key")" ] || fail "decrypted to something else"
}

step ".deb"
install() { apt-get install -qq --reinstall --no-install-recommends ./*.deb; }
check
apt-get purge -qq keswick
systemctl is-active kes-sidecar@minio && fail "the sidecar still runs"
[ ! -e /usr/bin/kes ] || fail "the program is still there"
ls -l /etc/kes /var/lib/kes/data
[ -d /var/lib/kes/data/db ] || fail "the keys are gone"

step ".rpm, with the keys of before"
rpm -i --nodeps --dbpath /release/rpm ./*.rpm
systemctl start kes
ready
decrypt
rpm -e --nodeps --dbpath /release/rpm keswick
[ ! -e /usr/bin/kes ] || fail "the program is still there"
[ -d /var/lib/kes/data/db ] || fail "the keys are gone"
step "all of it works"
