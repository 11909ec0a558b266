# Functions for the steps and the checks of a test.

step() { printf '\n== %s (after %d s)\n' "$*" "$SECONDS"; }
fail() { echo "FAILED: $*" >&2 && exit 1; }

# Checks that a command succeeds, and that a line of its standard output matches an extended regular expression.
prints() { # PATTERN COMMAND...
    local output
    output=$("${@:2}") && grep -Eq -- "$1" <<<"$output" || fail "${*:2} did not print '$1': $output"
}

# Checks that a command fails, and that a line of its output or of its errors matches.
rejects() { # PATTERN COMMAND...
    local output
    ! output=$("${@:2}" 2>&1) && grep -Eq -- "$1" <<<"$output" || fail "${*:2} was not rejected with '$1': $output"
}

# Returns whether a line of the output or of the errors of a command matches, whatever its exit code is.
mentions() { # PATTERN COMMAND...
    local output
    output=$("${@:2}" 2>&1) || true
    grep -Eq -- "$1" <<<"$output" || { echo "'${*:2}' has printed: $output" >&2 && return 1; }
}

# Repeats a command until it succeeds, and leaves its output in `last_output`. After SECONDS, a last attempt shows its errors.
retry() { # SECONDS COMMAND...
    local began=$SECONDS
    while [ $((SECONDS - began)) -lt "$1" ]; do
        # In a trap, `return` without a number returns the exit code of the script.
        if last_output=$("${@:2}" 2>/dev/null); then return 0; fi
        if [ $((SECONDS - began)) -lt 3 ]; then sleep 0.1; else sleep 0.5; fi
    done
    last_output=$("${@:2}") || { printf '%s\nwaited %s s for: %s\n' "$last_output" "$1" "${*:2}" >&2 && return 1; }
}

# Repeats a command for up to two minutes, and prints the output of the attempt that succeeds.
wait_for() { # COMMAND...
    retry 120 "$@" || exit
    [ -z "$last_output" ] || echo "$last_output"
}
