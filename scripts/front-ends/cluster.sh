# Source this file to run three nodes of $kes until the calling script exits. Exports the variables that point the `kes`
# client at the second node. DEV_CLUSTER_CONFIG is appended to the configuration of each node.
: "${KES_ISOLATED:?the caller must run in scripts/isolate.sh}"
work=$(mktemp -d)
pids=()
stop() { # PID...
    [ $# -gt 0 ] || return 0
    kill "$@" 2>/dev/null || true
    wait "$@" 2>/dev/null || true
}
trap 'stop "${pids[@]}"; rm -rf "$work"' EXIT

first=$((20000 + $$ % 1000 * 10 + 5))
second=https://127.0.0.1:$((first + 10))
: >"$work/cluster.log"
DEV_CLUSTER_PORT=$first KES=${kes:?} bash scripts/dev-cluster.sh "$work/nodes" >"$work/cluster.log" 2>&1 &
pids+=($!)
for attempt in $(seq 600); do
    grep -q "Three nodes are one cluster" "$work/cluster.log" && break
    [ "$attempt" -lt 600 ] || { cat "$work/cluster.log" >&2; exit 1; }
    sleep 0.1
done
export SSL_CERT_FILE=$work/nodes/server.crt KES_SERVER=$second
KES_API_KEY=$(cat "$work/nodes/admin-apikey.txt")
export KES_API_KEY

# Wait for feature level 2 or higher. Below that level, the cluster can't rotate keys.
until "$kes" cluster status | grep -q '^ *Level *[2-9]'; do sleep 0.1; done

# Prints the admin's AWS KMS credentials. Retries, because the key they are derived from is created after startup.
aws_credentials() {
    until "$kes" identity aws "$("$kes" identity of "$KES_API_KEY")" 2>/dev/null; do sleep 0.1; done
}

# Command that kills the first node.
# shellcheck disable=SC2034 # The caller uses it.
kill_node=$(sed -n 's/^ *\(kill -9 [0-9]*\)$/\1/p' "$work/cluster.log")
