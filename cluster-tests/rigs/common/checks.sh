# Functions for the steps and the checks of a test.

step() { printf '\n== %s (after %d s)\n' "$*" "$SECONDS"; }
fail() { echo "FAILED: $*" >&2 && exit 1; }

# Fails the whole script, also from a command substitution, a pipeline or a condition, where Bash would ignore the failure.
abort() {
    echo "FAILED: $*" >&2
    [ "$BASHPID" = $$ ] || kill $$
    exit 1
}

# Searches files and folders like `grep -r`, for a check that a text is absent. Aborts the script if a path, or the file of patterns
# after `-f`, is missing or empty, because such a check would always pass.
search() { # GREP_ARGUMENT... -- PATH...
    local argument previous='' is_path='' code=0
    for argument; do
        if [[ -n $is_path || $previous == -f ]] && [ -z "$(find -H "$argument" -type f -size +0 -print -quit)" ]; then
            abort "there is nothing to search: $argument is missing or empty"
        fi
        [ "$argument" != -- ] || is_path=1
        previous=$argument
    done
    [ -n "$is_path" ] && [ "$previous" != -- ] || abort "this search has no path: $*"

    grep -r "$@" || code=$?
    # With -s, grep may have missed only files that a running program has removed in the meantime.
    [[ $code -le 1 || " $* " == *" -s "* ]] || abort "this search has failed: $*"
    return "$code"
}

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
