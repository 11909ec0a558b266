#!/usr/bin/env bash
# Runs a command in its own mount namespace, in which everything is read-only except temporary directories and cargo's
# target directory. A wrong path then can't destroy anything, and mounts disappear when the command exits.
#
#     scripts/testing/isolate.sh [--tests-only] [--loopback] [--caches] [--write DIRECTORY]... COMMAND [ARGUMENT]...
#
#     --tests-only  Isolates COMMAND only if it is a test program. For cargo, which has one runner for `run` and `test`.
#                   If no namespace can be created, the test program runs without one, and without KES_ISOLATED.
#     --loopback    Gives the command its own network, with a loopback interface only. Ignored if `ip` is not installed.
#     --caches      Also lets cargo, Go and pip write to their caches.
#     --write       Also lets the command write to DIRECTORY, which is created if it is missing.
#
# The command keeps its user, and has KES_ISOLATED=1 in its environment. If that variable is already set, the command runs
# without a new namespace. Needs root or user namespaces. Without --tests-only, no process outlives the command (needs Python).
set -euo pipefail
self=$(realpath "$0")
checkout=${self%/scripts/*}

# Second stage, which runs as root in the new namespace: --inside IP DIRECTORY... -- COMMAND...
# IP is the path of `ip` if the command has its own network, and empty otherwise.
if [ "${1:-}" = --inside ]; then
    [ -z "$2" ] || "$2" link set lo up
    shift 2
    # Make the checkout a separate mount, so that it stays read-only even below a writable temporary directory.
    mount --rbind "$checkout" "$checkout"
    findmnt --noheadings --raw --output TARGET | LC_ALL=C sort -u | while read -r escaped; do
        printf -v place %b "$escaped"
        case $place/ in /dev/* | /proc/* | /sys/*) continue ;; esac
        # This fails for a mount that the user can't access, or that another mount hides. That other mount is read-only by now.
        if ! problem=$(mount -o remount,bind,ro "$place" 2>&1) && [ -w "$place" ]; then
            echo "$problem" >&2
            exit 1
        fi
    done
    while [ "$1" != -- ]; do
        mount --rbind "$1" "$1"
        mount -o remount,bind,rw "$1"
        shift
    done
    shift
    # Enter the working directory again, because it still refers to the mount that is now covered.
    cd "$PWD"
    KES_ISOLATED=1 exec "$@"
fi

target=${CARGO_TARGET_DIR:-$checkout/target}
writable=(/tmp "${TMPDIR:-/tmp}") tests_only='' ip=''
[ ! -d "$target" ] || writable+=("$target")
while true; do
    case ${1:-} in
    --tests-only) tests_only=1 ;;
    --loopback) ip=$(PATH=$PATH:/usr/sbin:/sbin command -v ip || true) ;;
    --caches)
        writable+=("$target" "${CARGO_HOME:-$HOME/.cargo}/registry" "${XDG_CACHE_HOME:-$HOME/.cache}")
        if command -v go >/dev/null; then
            writable+=("$(go env GOCACHE)" "$(go env GOMODCACHE)" "$(go env GOPATH)/pkg")
        fi
        ;;
    --write) writable+=("${2:?--write needs a directory}") && shift ;;
    '' | -*) sed -n '2,14s/^# \{0,1\}//p' "$self" >&2 && exit 2 ;;
    *) break ;;
    esac
    shift
done
if [ -n "${KES_ISOLATED:-}" ] || [[ -n $tests_only && $1 != */build/*/out/* ]]; then
    exec "$@"
fi

unshare=(unshare --mount ${ip:+--net}) as_user=()
if [ "$EUID" != 0 ]; then
    # Only root may mount, so map the user to root. A nested user namespace restores the user for the command.
    unshare+=(--map-root-user)
    as_user=(unshare --map-user="$EUID" --map-group="$(id -g)")
fi
# Some containers allow a namespace but no mounts in it, so try a mount too.
if ! problem=$("${unshare[@]}" mount --rbind "$checkout" "$checkout" 2>&1); then
    if [ -n "$tests_only" ]; then
        echo "note: these tests run without a mount namespace ($problem)" >&2
        exec "$@"
    fi
    cat >&2 <<END
$problem
This script protects the machine with a mount namespace, and none can be created. Do one of these:
  - allow user namespaces (sysctl user.max_user_namespaces, kernel.unprivileged_userns_clone,
    kernel.apparmor_restrict_unprivileged_userns), or run as root
  - in a container, add the capability SYS_ADMIN
END
    exit 1
fi
mkdir -p "${writable[@]}"
mapfile -t writable < <(realpath "${writable[@]}" | sort -u)
supervise=()
# Prefer the system's Python, because the launchers of version managers change PATH.
if [ -z "$tests_only" ] && python=$(PATH=/usr/bin:$PATH command -v python3); then
    supervise=("$python" -IS "$checkout/scripts/testing/supervise.py")
fi
exec "${supervise[@]}" "${unshare[@]}" bash "$self" --inside "$ip" "${writable[@]}" -- "${as_user[@]}" "$@"
