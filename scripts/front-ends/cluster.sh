# Sourced. Runs three nodes of $kes until the caller ends, and has the variables of `kes` name the second of them.
# DEV_CLUSTER_CONFIG has more sections for their configuration.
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

# Before, a new cluster rotates no keys.
until "$kes" cluster status | grep -q '^ *Level *2'; do sleep 0.1; done

# Of the admin, for AWS KMS. The key that gives them is created soon after the start.
aws_credentials() {
    until "$kes" identity aws "$("$kes" identity of "$KES_API_KEY")" 2>/dev/null; do sleep 0.1; done
}

# Kills the first node.
# shellcheck disable=SC2034 # The caller uses it.
kill_node=$(sed -n 's/^ *\(kill -9 [0-9]*\)$/\1/p' "$work/cluster.log")
