#!/usr/bin/env bash
# Runs the README's test command with half a processor in total, which reveals tests that race with a timer of the product.
# Needs root. Exits with 77 if the machine can't set a CPU quota.
#
#     cluster-tests/rigs/other-machine/slow.sh [ARGUMENT OF CARGO TEST]...
set -euo pipefail
cd "$(dirname "$0")/../../.."
# In microseconds. With a short period, the processes are slow all the time, instead of pausing now and then.
period=20000 quota=10000
# Use one processor. With several, the threads on one of them can get no share of the quota for seconds.
processor=$(sed -En 's/^Cpus_allowed_list:\s*([0-9]+).*/\1/p' /proc/self/status)

set_quota() {
    if [ -e "$group/cpu.max" ]; then
        echo "$quota $period" >"$group/cpu.max"
    else
        echo $period >"$group/cpu.cfs_period_us" && echo $quota >"$group/cpu.cfs_quota_us"
    fi
}
remove_group() {
    for _ in {1..100}; do
        [ -d "$group" ] || return 0
        xargs -r kill -KILL <"$group/cgroup.procs" 2>/dev/null || true
        scripts/testing/isolate.sh rmdir "$group" 2>/dev/null || sleep 0.1
    done
}

# Version 1 of control groups has a directory for each controller.
group=/sys/fs/cgroup/cpu/keswick-slow-$$
[ ! -e /sys/fs/cgroup/cgroup.controllers ] || group=/sys/fs/cgroup/keswick-slow-$$
trap remove_group EXIT
{ mkdir "$group" && set_quota; } || { echo "cannot set a CPU quota in $group" >&2 && exit 77; }

# Build at full speed.
cargo test --locked --quiet --no-run
(
    echo "$BASHPID" >"$group/cgroup.procs"
    exec taskset --cpu-list "$processor" cargo test --locked --no-fail-fast "$@"
)
