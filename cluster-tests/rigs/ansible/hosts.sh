# shellcheck shell=bash
# Functions for hosts with the real systemd and sshd. Source this file in the project's root, with the command line of the caller.
# It repeats that command in new namespaces, and enters an empty directory. Host N has the address 10.77.0.1N.
# KES_TEST_ANSIBLE names a folder with the programs of another release of Ansible.
root=$PWD
cache=$(realpath -m "${CARGO_TARGET_DIR:-target}")/hosts
. cluster-tests/rigs/ansible/install.sh
. cluster-tests/rigs/common/checks.sh

# Prints the cgroups of host N, below those of this script, in the hierarchies that systemd uses.
cgroups_of() { # N
    local unified=/sys/fs/cgroup
    [ -e $unified/cgroup.controllers ] || unified+=/unified
    sed -n "s|^0::\(.*\)|$unified\1/kes-host-$$-$1|p; s|^[0-9]*:name=systemd:\(.*\)|/sys/fs/cgroup/systemd\1/kes-host-$$-$1|p" /proc/$$/cgroup
}

if [ -z "${KES_ISOLATED:-}" ]; then
    for cgroup in $(cgroups_of 1); do
        [ "$EUID" = 0 ] && [ -w "${cgroup%/*}" ] || { echo "containers need root, and write access to ${cgroup%/*}" >&2 && exit 77; }
    done
    cluster-tests/rigs/ansible/install-hosts.sh
    exec scripts/testing/isolate.sh --loopback "$0" "$@"
fi

work=$(mktemp -d)
mount -t tmpfs tmpfs /run
mount -t tmpfs tmpfs "$work"
cd "$work" || exit
mkdir bin
export HOME=$work PATH=$work/bin:${KES_TEST_ANSIBLE:-$ansible}:$cache/systemd/wrappers:$PATH LC_ALL=C.UTF-8
ip link add hosts type bridge
ip address add 10.77.0.1/24 dev hosts
ip link set hosts up

ssh-keygen -q -t ed25519 -N '' -f ssh.key
cat >ssh.conf <<END
User admin
IdentityFile $work/ssh.key
StrictHostKeyChecking no
UserKnownHostsFile $work/known-hosts
LogLevel error
ControlMaster auto
ControlPath $work/%h.socket
ControlPersist 600
END
export ANSIBLE_SSH_ARGS="-F $work/ssh.conf" ANSIBLE_PYTHON_INTERPRETER=auto_silent

declare -A containers=()

# Boots a new Debian. Its files are in hostN/root.
boot() { # N
    local host=$work/host$1
    mkdir -p "$host"/{root,upper,work}
    mount -t overlay overlay -o "lowerdir=$cache/debian,upperdir=$host/upper,workdir=$host/work" "$host/root"
    chroot "$host/root" useradd --create-home --password '*' admin
    install -D -m 0644 "$work/ssh.key.pub" "$host/root/home/admin/.ssh/authorized_keys"
    echo 'admin ALL=(ALL) NOPASSWD: ALL' >"$host/root/etc/sudoers.d/admin"
    echo "host$1" >"$host/root/etc/hostname"
    echo "127.0.0.1 localhost host$1" >"$host/root/etc/hosts"

    if [ ! -e "/run/netns/host$1" ]; then
        ip netns add "host$1"
        ip link add "port$1" master hosts up type veth peer name eth0 netns "host$1"
        ip -n "host$1" address add "10.77.0.1$1/24" dev eth0
        ip -n "host$1" link set eth0 up
    fi
    power_on "$1"
}

power_on() { # N
    local host=$work/host$1 cgroup
    ip link set "port$1" up
    (
        for cgroup in $(cgroups_of "$1"); do mkdir "$cgroup" && echo 0 >"$cgroup/cgroup.procs"; done
        SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1 exec systemd-nspawn --quiet --keep-unit --register=no --link-journal=no --resolv-conf=off \
            --machine="host$1" --network-namespace-path="/run/netns/host$1" --directory="$host/root" --console=pipe --boot
    ) </dev/null >"$host.log" 2>&1 &
    containers[$1]=$!
    retry 60 on "$1" true || fail "host $1 has not started: $(cat "$host.log")"
}

# Cuts the power of a host, which closes no connection.
power_off() { # N
    local cgroup
    ssh -F "$work/ssh.conf" -O exit "10.77.0.1$1" 2>/dev/null || true
    ip link set "port$1" down
    # Kill by cgroup, which also works while the host is starting.
    for cgroup in $(cgroups_of "$1"); do
        grep -rhx --include=cgroup.procs '[1-9][0-9]*' "$cgroup" | xargs -r kill -KILL || true
    done 2>/dev/null
    wait "${containers[$1]}" 2>/dev/null || true
    unset "containers[$1]"
    for cgroup in $(cgroups_of "$1"); do retry 10 find "$cgroup" -depth -type d -delete; done
}

# Cuts the power of a host, and destroys its disk.
destroy() { # N
    power_off "$1"
    umount "$work/host$1/root"
    rm -rf --one-file-system "$work/host$1"
}

# Runs a command as root on host N.
on() { ssh -n -F "$work/ssh.conf" "10.77.0.1$1" sudo "${@:2}"; }

clean_up() {
    local number
    for number in "${!containers[@]}"; do destroy "$number" || true; done
    jobs -p | xargs -r kill 2>/dev/null || true
    cd / && umount --lazy "$work" && rmdir "$work"
}
trap clean_up EXIT

# Packs a program as scripts/release.sh does, but without compression and with empty documentation. SOURCES is a folder with the
# `scripts` of another release.
pack() { # KES PACKAGE [VERSION [SOURCES]]
    local files=$work/files sources=${4:-$root}
    local version=${3:-$("$1" --version | grep -Eom1 '[0-9]+\.[0-9]+\.[0-9]+')}
    rm -rf "$files"
    mkdir -p "$files"/{man,completions,doc,ansible}
    touch "$files"/{LICENSE,copyright,changelog.Debian.gz,man/kes.1,doc/index,completions/{kes.bash,_kes,kes.fish}}
    cp "$sources"/scripts/packages/{kes*,config.yml} "$sources/scripts/read-snapshot.py" "$files"
    cp -R "$sources"/scripts/ansible/* "$files/ansible"
    strip -o "$files/kes" "$1"
    sed '/^rpm:/,/^deb:/s/: xz/: gzip:0/; s/: xz/: none/' "$sources/scripts/packages/nfpm.yaml" >"$work/nfpm.yaml"
    env -C "$sources" GLIBC=2.17 MAINTAINER=test "VERSION=$version" "ARCH=$(dpkg --print-architecture)" \
        "FILES=$files" "DEBIAN_FILES=$files" "$cache/nfpm" package --config "$work/nfpm.yaml" --target "$work/$2" >/dev/null
}

# Debian's rpm knows no installed package, so declare what Keswick's package requires.
prepare_rpm() { # N
    echo '{name: base, arch: all, version: "1", provides: [glibc = 2.17, /bin/sh, /usr/sbin/useradd]}' >"$work/base.yaml"
    "$cache/nfpm" package --config "$work/base.yaml" --target "$work/host$1/root/base.rpm" >/dev/null
    on "$1" rpm --install /base.rpm
}
