#!/usr/bin/env bash
# Measures the cost of key versions: scripts/bench/versions.sh KES BENCH_LOAD
#
# Restores three data sets into a single-node cluster: 100,000 keys with 1 version each, 100,000 keys with 12, and one
# key with 1,000. Prints the time to restore, start and list keys, and the memory and disk usage. Set KEYS to use a
# number other than 100,000.
set -euo pipefail
[ -n "${KES_ISOLATED:-}" ] || exec "$(dirname "$0")/../testing/isolate.sh" bash "$0" "$@"
kes=$(realpath "$1") bench=$(realpath "$2")
work=$(mktemp -d)
server=''
trap '[ -z "$server" ] || kill "$server" 2>/dev/null; wait; rm -rf "$work"' EXIT
cd "$work"
port=$((20000 + $$ % 1000 * 10))
KES_API_KEY=$("$kes" identity 2>/dev/null | tail -n 1)
export KES_API_KEY KES_SERVER=https://127.0.0.1:$port SSL_CERT_FILE=$work/server.crt
"$kes" cluster root-key new --out root.key >/dev/null
"$kes" identity new --key server.key --cert server.crt --ip 127.0.0.1 >/dev/null

start() { # starts the server, and sets `took` to the milliseconds until it is ready
    local began
    began=$(date +%s%3N)
    "$kes" server --config config.yml >server.log 2>&1 &
    server=$!
    until "$kes" status --check ready >/dev/null 2>&1; do
        kill -0 "$server" || { cat server.log >&2; exit 1; }
        sleep 0.05
    done
    took=$(($(date +%s%3N) - began))
}
stop() {
    kill "$server"
    wait "$server" || true
    server=''
}

printf '%9s %8s | %10s %8s %8s %8s %8s\n' keys versions 'restore ms' 'start ms' 'list ms' 'MiB RSS' 'MiB disk'
for shape in "${KEYS:-100000} 1" "${KEYS:-100000} 12" "1 1000"; do
    read -r keys versions <<<"$shape"
    rm -rf data
    cat >config.yml <<EOF
version: v1
address: 127.0.0.1:$port
admin: { identity: $("$kes" identity of "$KES_API_KEY") }
tls: { key: server.key, cert: server.crt }
cluster:
  name: node1
  address: 127.0.0.1:$((port + 1))
  path: data
  root_key: { file: root.key }
  members: { node1: "127.0.0.1:$((port + 1))" }
EOF
    "$bench" snapshot snapshot --root-key root.key --keys "$keys" --versions "$versions"
    start
    "$kes" cluster upgrade >/dev/null
    began=$(date +%s%3N)
    "$kes" cluster snapshot restore snapshot >/dev/null
    restore=$(($(date +%s%3N) - began))
    stop
    start
    began=$(date +%s%3N)
    [ "$("$kes" key ls | wc -l)" -gt "$keys" ]
    listed=$(($(date +%s%3N) - began))
    sealed=$("$kes" key encrypt key-0 text)
    "$kes" key decrypt key-0 "$(sed 's/.*:"\(.*\)"}/\1/' <<<"$sealed")" >/dev/null
    rss=$(awk '/^VmRSS/ { print int($2 / 1024) }' "/proc/$server/status")
    printf '%9s %8s | %10s %8s %8s %8s %8s\n' "$keys" "$versions" "$restore" "$took" "$listed" "$rss" \
        "$(du -sm data | cut -f1)"
    stop
done
