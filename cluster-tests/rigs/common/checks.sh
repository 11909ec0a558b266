# shellcheck shell=bash
# Functions for the steps and the checks of a test.
step() { printf '\n== %s\n' "$*"; }
fail() { echo "$*" >&2 && exit 1; }
prints() { # PATTERN COMMAND...
    local output
    output=$("${@:2}" 2>&1) || true
    grep -Eq -- "$1" <<<"$output" || { echo "'${*:2}' has printed: $output" >&2 && return 1; }
}
eventually() { for _ in {1..120}; do "$@" 2>/dev/null && return || sleep 1; done && "$@"; }
