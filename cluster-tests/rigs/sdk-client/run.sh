#!/usr/bin/env bash
# Runs cluster-tests/rigs/sdk-client, a test suite that uses the official Go SDK, against Keswick servers.
# Usage: cluster-tests/rigs/sdk-client/run.sh [KES [STORE]]
#   KES     the server binary (default: target/debug/kes)
#   STORE   fs (default): one server that stores keys in files
#           cluster: three nodes
#           outages: three nodes; every five seconds, one is killed and restarted
# INTEROP_ARGS holds additional arguments for the suite.
set -euo pipefail
[ -n "${KES_ISOLATED:-}" ] || exec "$(dirname "$0")/../../../scripts/testing/isolate.sh" --caches bash "$0" "$@"
suite=$(realpath "$(dirname "$0")")
target=${CARGO_TARGET_DIR:-$(dirname "$0")/../../../target}
kes=$(realpath "${1:-$target/debug/kes}")
store=${2:-fs}
case $store in
fs) nodes=1 arguments=() ;;
cluster) nodes=3 arguments=(-delete-visible 5s) ;;
outages) nodes=3 arguments=(-delete-visible 20s -outages 20s -rounds 3) ;;
*) echo "no such store: $store" >&2; exit 2 ;;
esac

work=$(mktemp -d)
killer=
# Tests /proc/PID/cwd, which disappears when a process exits, even if the process remains as a zombie.
is_running() { # PID_FILE
    [ -f "$1" ] && [ -e "/proc/$(cat "$1")/cwd" ]
}
cleanup() {
    if [ -n "$killer" ]; then
        kill "$killer" 2>/dev/null || true
        wait "$killer" || true
    fi
    for file in "$work"/node*.pid; do
        [ ! -f "$file" ] || kill "$(cat "$file")" 2>/dev/null || true
    done
    wait
    # Poll for restarted nodes: they are not children of this shell, so `wait` misses them, and they may still write.
    for attempt in $(seq 200); do
        for file in "$work"/node*.pid; do
            is_running "$file" && sleep 0.1 && continue 2
        done
        break
    done
    rm -rf "$work"
}
trap cleanup EXIT
go -C "$suite" build -buildvcs=false -o "$work/client" .
cd "$work"

admin=$("$kes" identity 2>/dev/null)
app=$("$kes" identity 2>/dev/null)
"$kes" identity new --key server.key --cert server.crt --ip 127.0.0.1 --dns localhost >/dev/null
"$kes" cluster root-key new --out root.key >/dev/null

taken() { # port
    (exec 3<>"/dev/tcp/127.0.0.1/$1") 2>/dev/null
}

# Chooses ports below the ephemeral range, because a client could take an ephemeral port before the server binds it.
choose_ports() {
    local ceiling port attempt
    read -r ceiling _ </proc/sys/net/ipv4/ip_local_port_range
    [ "$ceiling" -gt 12000 ] || { echo "clients may get any port here (ip_local_port_range): none is left for servers" >&2; exit 1; }
    for attempt in $(seq 50); do
        first=$((10000 + RANDOM % (ceiling - 11000)))
        for port in $(seq "$first" $((first + 13))); do
            taken "$port" && continue 2
        done
        return 0
    done
    echo "no free ports found after $attempt attempts" >&2
    exit 1
}
choose_ports

write_config() { # node
    cat <<EOF
version: v1
address: 127.0.0.1:$((first + $1))
admin:
  identity: $("$kes" identity of "$admin" 2>/dev/null)
tls:
  key: server.key
  cert: server.crt
policy:
  app:
    allow:
    - /v1/key/create/my-app*
    - /v1/key/generate/my-app*
    - /v1/key/decrypt/my-app*
    deny:
    - /v1/key/generate/my-app-internal*
    - /v1/key/decrypt/my-app-internal*
    identities:
    - $("$kes" identity of "$app" 2>/dev/null)
log:
  error: on
  audit: on
EOF
    if [ "$nodes" = 1 ]; then
        printf 'keystore:\n  fs:\n    path: keys\n'
        return 0
    fi
    printf 'cluster:\n  name: node%s\n  address: 127.0.0.1:%s\n  path: data%s\n' "$1" $((first + 10 + $1)) "$1"
    printf '  root_key:\n    file: root.key\n  members:\n'
    for member in 1 2 3; do
        printf '    node%s: 127.0.0.1:%s\n' "$member" $((first + 10 + member))
    done
}

start_node() { # node
    "$kes" server --config "config$1.yml" >>"node$1.out" 2>>"node$1.err" &
    echo $! >"node$1.pid"
}

export SSL_CERT_FILE=$work/server.crt KES_API_KEY=$admin
servers=
for node in $(seq "$nodes"); do
    write_config "$node" >"config$node.yml"
    start_node "$node"
    servers=$servers${servers:+,}https://127.0.0.1:$((first + node))
done
for node in $(seq "$nodes"); do
    for attempt in $(seq 300); do
        "$kes" ls -s "127.0.0.1:$((first + node))" >/dev/null 2>&1 && break
        [ "$attempt" -lt 300 ] || { cat "node$node.err" >&2; exit 1; }
        kill -0 "$(cat "node$node.pid")" 2>/dev/null || { cat "node$node.err" >&2; exit 1; }
        sleep 0.1
    done
done

kill_in_turn() {
    while true; do
        for node in $(seq "$nodes"); do
            pid=$(cat "node$node.pid")
            kill -9 "$pid"
            # Wait until all threads have closed their files. A thread in a slow fsync keeps the port in use.
            while compgen -G "/proc/$pid/task/*/fd/*" >/dev/null; do sleep 0.05; done
            sleep 2
            start_node "$node"
            sleep 3
            # Wait until the node responds. On a busy machine it can start slowly, and two nodes would be down at once.
            until "$kes" ls -s "127.0.0.1:$((first + node))" >/dev/null 2>&1; do sleep 0.2; done
        done
    done
}
if [ "$store" = outages ]; then
    kill_in_turn 2>/dev/null &
    killer=$!
fi

# shellcheck disable=SC2086 # INTEROP_ARGS holds several arguments.
./client -server "$servers" -admin-key "$admin" -app-key "$app" -policy app "${arguments[@]}" ${INTEROP_ARGS:-} && exit 0
for node in $(seq "$nodes"); do
    echo "--- the errors of node $node" >&2
    tail -n 50 "node$node.err" >&2
done
exit 1
