# Runs a script in a sandbox in which a real container engine can start. Source it in the root of the project, from a
# script that runs under scripts/testing/isolate.sh. Needs root, cgroup v1, apt and debootstrap.
#
# The sandbox is a minimal Debian 13 with its own mount, network, PID, IPC, UTS and cgroup namespaces. It has no route to
# other networks, sees only a child of the caller's cgroups, and can change no kernel setting but those of its network.
#
#     /data/project   a copy of the checkout, and the working directory
#     /data/bin       programs under test, first in PATH
#     /cache          $cache, read-only
#     /logs           $cache/logs/NAME, with the name given to create_sandbox; it is kept
: "${KES_ISOLATED:?}"

cache=$(realpath -m "${CARGO_TARGET_DIR:-target}")/containers

# Copies the files that a fresh clone would have if all changes were committed, with the settings of Git for Windows.
copy_checkout() { # DIRECTORY
    git init --quiet "$1"
    git ls-files -z --cached --others --exclude-standard | git --git-dir "$1/.git" --work-tree . update-index --add --remove -z --stdin
    git -C "$1" -c core.autocrlf=true checkout-index --all
    rm -rf "$1/.git"
}

# Exits with code 77 and prints the reason if this machine can't start the sandbox.
require_sandbox() {
    local problem='' probe
    if [ "$EUID" != 0 ]; then
        problem="it needs root"
    elif [ ! -d /sys/fs/cgroup/memory ]; then
        problem="it needs cgroup v1"
    else
        mkdir -p "$cache"
        probe=$(mktemp -d "$cache/probe.XXXXXX")
        mkdir "$probe"/{lower,upper,work,root}
        problem=$(unshare --mount --net --pid --ipc --uts --cgroup --fork sh -ec '
            test -w /sys/fs/cgroup/memory || { echo "the cgroups are read-only"; exit; }
            mount -t overlay overlay -o "lowerdir=$0/lower,upperdir=$0/upper,workdir=$0/work" "$0/root"
            ip link add bridge0 type bridge
            ip link add type veth' "$probe" 2>&1) || true
        rm -rf --one-file-system "$probe"
    fi
    [ -z "$problem" ] || { echo "the sandbox cannot start: $problem" >&2 && exit 77; }
}

# Downloads `base`, a minimal Debian, and `tools`, the unpacked engine, unless the cache has them.
fetch_debian() {
    local packages=(docker.io docker-cli docker-buildx docker-compose containernetworking-plugins etcd-server etcd-client
        iproute2 iptables nftables conntrack busybox-static jq curl procps zsh)
    ! grep -qsxF "${packages[*]}" "$cache/installed" || return 0
    echo "-- downloading Debian and Docker; see $cache/fetch.log"
    rm -rf --one-file-system "$cache"/{installed,base,tools,apt}
    mkdir -p "$cache"/apt/{lists,archives}/partial "$cache/tools"
    local file apt=(apt-get -y -o "Dir::Etc::SourceList=$cache/base/etc/apt/sources.list" -o Dir::Etc::SourceParts=-
        -o "Dir::State=$cache/apt" -o "Dir::State::status=$cache/base/var/lib/dpkg/status" -o "Dir::Cache=$cache/apt")
    {
        unshare --mount --pid --fork --mount-proc \
            debootstrap --variant=minbase --include=ca-certificates,binutils trixie "$cache/base" &&
            "${apt[@]}" update &&
            "${apt[@]}" install --download-only --no-install-recommends "${packages[@]}"
    } >"$cache/fetch.log" 2>&1 || { tail "$cache/fetch.log" >&2 && exit 1; }
    rm -rf "$cache"/base/var/cache/apt/archives/*.deb "$cache"/base/var/lib/apt/lists/* "$cache"/base/usr/share/{doc,locale,man}
    : >"$cache/base/etc/resolv.conf"
    for file in "$cache"/apt/archives/*.deb; do dpkg -x "$file" "$cache/tools"; done
    for file in ip{,6}tables{,-save,-restore}; do ln -sf xtables-nft-multi "$cache/tools/usr/sbin/$file"; done
    rm -rf "$cache/apt"
    echo "${packages[*]}" >"$cache/installed"
}

# Prints the caller's cgroup in each hierarchy as "NAME DIRECTORY".
own_cgroups() {
    local name path
    while IFS=: read -r _ name path; do
        name=${name#name=} && name=${name:-unified}
        [ ! -d "/sys/fs/cgroup/$name" ] || echo "$name /sys/fs/cgroup/$name${path%/}"
    done </proc/self/cgroup
}

# Creates the directories of a sandbox, and removes them when the script exits. Copy programs to $RUN/data/bin.
create_sandbox() { # NAME
    fetch_debian
    RUN=$(mktemp -d "$cache/run.XXXXXX") CGROUPS=$(own_cgroups | sed "s|\$|/keswick-test-$$|") LOGS=$cache/logs/$1
    trap remove_sandbox EXIT
    trap 'exit 1' INT TERM
    rm -rf "$LOGS"
    mkdir -p "$LOGS" "$RUN"/{root,upper,work,data/bin}
    copy_checkout "$RUN/data/project"
    local name directory
    while read -r name directory; do
        mkdir "$directory"
        [ "$name" != cpuset ] || for name in cpus mems; do cat "$directory/../cpuset.$name" >"$directory/cpuset.$name"; done
        # By default, the whole cgroup gets the processor time of one thread, so tests that run beside it would starve it.
        [ ! -e "$directory/cpu.shares" ] || echo $((16 * 1024)) >"$directory/cpu.shares"
    done <<<"$CGROUPS"
}

# Runs a script of the project in the sandbox, for 80 minutes at most. With HOLD=SECONDS in the environment, the sandbox of a
# failed script stays that long: `nsenter --all --target PID` enters it, with the PID of its `tini-static`.
run_in_sandbox() { # SCRIPT [ARGUMENT...]
    (
        while read -r _ directory; do echo "$BASHPID" >"$directory/cgroup.procs"; done <<<"$CGROUPS"
        export RUN CGROUPS LOGS cache
        exec unshare --mount --net --pid --ipc --uts --cgroup --fork --kill-child \
            bash -euc "$(declare -f enter_sandbox)"'; enter_sandbox "$@"' bash "$@"
    ) </dev/null &
    sandbox_pid=$!
    wait "$sandbox_pid" || { echo "the logs are in $LOGS" >&2 && exit 1; }
}

remove_sandbox() {
    local directory
    [ -z "$(jobs -pr)" ] || kill -KILL "$sandbox_pid"
    # A cgroup can be removed only after its last process has exited.
    while read -r _ directory; do
        for _ in {1..60}; do
            [ -d "$directory" ] || break
            find "$directory" -depth -type d -exec rmdir {} + 2>/dev/null || sleep 0.5
        done
    done <<<"$CGROUPS"
    rm -rf --one-file-system "$RUN"
}

# Builds the root file system of the sandbox and changes to it. Runs as the first process of the new namespaces.
enter_sandbox() { # SCRIPT [ARGUMENT...]
    mount -t overlay overlay -o "lowerdir=$cache/tools:$cache/base,upperdir=$RUN/upper,workdir=$RUN/work" "$RUN/root"
    cd "$RUN/root" || exit
    mkdir -p data cache logs old
    mount --bind "$RUN/data" data
    mount --bind "$LOGS" logs
    mount --bind -o ro "$cache" cache
    mount -t tmpfs tmpfs run
    mount -t tmpfs tmpfs dev
    cp -a /dev/{null,zero,full,random,urandom,tty,fd,stdin,stdout,stderr} dev/
    mkdir dev/{pts,shm} && ln -s pts/ptmx dev/ptmx && ln -s null dev/kmsg
    mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
    mount -t proc proc proc
    mount --bind proc/sys proc/sys
    mount --bind proc/sys/net proc/sys/net
    mount -o remount,bind,ro proc/sys
    mount -t sysfs -o ro sysfs sys
    mount -t tmpfs tmpfs sys/fs/cgroup
    while read -r name directory; do
        mkdir "sys/fs/cgroup/$name" && mount --bind "$directory" "sys/fs/cgroup/$name"
    done <<<"$CGROUPS"
    ip link set lo up
    hostname sandbox
    echo '127.0.0.1 localhost sandbox' >etc/hosts
    echo 'nameserver 127.0.0.1' >etc/resolv.conf
    ln -sf mawk usr/bin/awk
    pivot_root . old
    export PATH=/usr/sbin:/usr/bin
    umount -l /old
    mount --make-rshared /
    cd /data/project || exit
    exec env -i --default-signal PATH="/data/bin:$PATH" HOME=/root LANG=C.UTF-8 KES_ISOLATED=1 KES_SANDBOX=1 \
        tini-static -- sh -c 'timeout 80m bash "$@" || { sleep "$0"; exit 1; }' "${HOLD:-0}" "$@"
}
