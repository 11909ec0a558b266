# Source this file to run three nodes of $kes until the calling script exits. Exports the variables that point the `kes`
# client at the second node. DEV_CLUSTER_CONFIG is appended to the configuration of each node.
: "${KES_ISOLATED:?the caller must run in scripts/testing/isolate.sh}"
checkout=$PWD work=$(mktemp -d)
pids=()
stop() { # PID...
    local pid index
    [ $# -gt 0 ] || return 0
    kill "$@" 2>/dev/null || true
    wait "$@" 2>/dev/null || true
    # Drop the process IDs, because other processes may get them before the script exits.
    for pid in "$@"; do
        for index in "${!pids[@]}"; do [ "${pids[index]}" != "$pid" ] || unset 'pids[index]'; done
    done
}
clean_up() {
    # shellcheck disable=SC2181 # This is the exit code of the script.
    [ $? = 0 ] || tail -n 15 "$work"/*.log "$work"/nodes/*.err >&2 || true
    stop "${pids[@]}"
    rm -rf "$work"
}
trap clean_up EXIT

fail() { echo "FAILED: $*" >&2 && exit 1; }

# Repeats a command until it succeeds, and prints the output of that attempt. Fails after two minutes.
wait_for() { # COMMAND...
    local deadline=$((SECONDS + 120)) output
    until output=$("$@" 2>"$work/attempt.err"); do
        [ "$SECONDS" -lt "$deadline" ] || fail "timed out: $*: $output $(cat "$work/attempt.err")"
        sleep 0.1
    done
    [ -z "$output" ] || echo "$output"
}

# Checks that a command succeeds, and that a line of its output matches an extended regular expression.
prints() { # PATTERN COMMAND...
    local output
    output=$("${@:2}") && grep -Eq -- "$1" <<<"$output" || fail "${*:2} did not print '$1': $output"
}

first=$((20000 + $$ % 1000 * 10 + 5))
node_url() { echo "https://127.0.0.1:$((first + 10 * ($1 - 1)))"; }
second=$(node_url 2)

start_nodes() {
    : >"$work/cluster.log"
    DEV_CLUSTER_PORT=$first KES=${kes:?} bash "$checkout/scripts/dev-cluster.sh" "$work/nodes" >"$work/cluster.log" 2>&1 &
    nodes=$!
    pids+=("$nodes")
    wait_for grep -q "Their logs are" "$work/cluster.log"
    # Command that kills the first node.
    # shellcheck disable=SC2034 # The caller uses it.
    kill_node=$(sed -n 's/^ *\(kill -9 [0-9]*\)$/\1/p' "$work/cluster.log")
}

# Stops all nodes, then starts all three with their data.
restart_nodes() {
    stop "$nodes"
    start_nodes
}

# Prints the AWS KMS credentials of the admin, or of the client with the API key in `api_key`. Retries, because the key
# they are derived from is created after startup.
aws_credentials() {
    wait_for "$kes" identity aws "$("$kes" identity of "${api_key:-$KES_API_KEY}")"
}

start_nodes
export SSL_CERT_FILE=$work/nodes/server.crt KES_SERVER=$second
KES_API_KEY=$(cat "$work/nodes/admin-apikey.txt")
export KES_API_KEY

# Rotation needs feature level 2. Aliases, tags and names with dots need level 3.
wait_for prints '^ *Level *[3-9]' "$kes" cluster status
