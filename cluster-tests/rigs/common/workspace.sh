# Creates the temporary directory $work. When the script exits, its background jobs are stopped and the directory is removed.
# Source it from the repository root.
: "${KES_ISOLATED:?the caller must run in scripts/testing/isolate.sh}"
. cluster-tests/rigs/common/checks.sh
# shellcheck disable=SC2034 # The caller uses it.
checkout=$PWD work=$(mktemp -d)

stop() { # PID...
    [ $# -gt 0 ] || return 0
    kill "$@" 2>/dev/null || true
    # A paused process handles the signal only after it continues.
    kill -CONT "$@" 2>/dev/null || true
    wait "$@" 2>/dev/null || true
}

# Runs before the directory is removed. A script may replace it.
release_files() { :; }

clean_up() {
    # shellcheck disable=SC2181 # This is the exit code of the script.
    [ $? = 0 ] || tail -n 15 "$work"/*.log >&2 || true
    # shellcheck disable=SC2046 # Each word is a process ID.
    stop $(jobs -pr && jobs -ps)
    release_files || true
    rm -rf "$work"
}
trap clean_up EXIT
