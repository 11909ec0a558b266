# shellcheck shell=bash
# Functions that create a minimal Debian with systemd and run a script in it. Source this file in the project's root.

# Installs Debian with the comma-separated PACKAGES. Files for the script belong in ROOT/release.
create_debian() { # ROOT PACKAGES
    debootstrap --variant=minbase --include="systemd-sysv,dbus,$2" stable "$1" >"$1.log" || { tail "$1.log" >&2; return 1; }
    mkdir "$1/release"
    cp cluster-tests/rigs/packages/follow-manual.sh cluster-tests/rigs/common/{checks,manual-blocks}.sh "$1/release"
}

# Boots the system, runs COMMAND as a service, and prints its output.
run_in_debian() { # ROOT COMMAND
    cat >"$1/etc/systemd/system/check.service" <<END
[Unit]
SuccessAction=exit-force
FailureAction=exit-force
FailureActionExitStatus=1
[Service]
Type=oneshot
ExecStart=$2
StandardOutput=append:/release/output
StandardError=append:/release/output
END
    # Boot the container with its own network, and with options that don't require systemd on the host.
    local code=0 own_cgroup=--cgroup
    # With cgroup v2, systemd-nspawn fails in a cgroup namespace whose root has other processes, as in a service.
    [ ! -e /sys/fs/cgroup/cgroup.controllers ] || own_cgroup=
    SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1 unshare --mount $own_cgroup sh -c 'mount -t tmpfs tmpfs /run && exec "$@"' sh \
        systemd-nspawn --quiet --keep-unit --register=no --link-journal=no --private-network --directory="$1" \
        --console=pipe --boot -- --unit=check.service </dev/null || code=$?
    cat "$1/release/output"
    return "$code"
}
