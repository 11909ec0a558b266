# Runs Ansible modules on this machine. Source this file after steps.sh.

# Runs a module, and prints its result as JSON. Prints the result to standard error if the module fails.
module() { # NAME ARGUMENTS
    local result
    result=$(client env ANSIBLE_LOCALHOST_WARNING=false ANSIBLE_INVENTORY_UNPARSED_WARNING=false \
        ANSIBLE_REMOTE_TMP="${work:?}" ANSIBLE_PIPELINING=true \
        ansible localhost --module-name "$1" --args "$2" </dev/null) || { echo "$result" >&2 && return 1; }
    echo "${result#*=> }"
}

# Runs a module, and checks its result with a jq expression.
returns() { # EXPRESSION NAME ARGUMENTS
    local result
    result=$(module "$2" "$3") && jq --exit-status "$1" <<<"$result" >/dev/null || fail "$2 $3: not $1: $result"
}
