#!/usr/bin/env bash
# Prints how many instructions each server program executes for requests with a cached key.
#
#   scripts/bench/instructions.sh PROGRAM...
#
# The server is a cluster of one node, and the client has a stored policy.
# On a busy machine, CPU time varies by 20 % and this count by 0.2 %. The count ignores lock and memory costs.
# Needs valgrind and curl.
set -euo pipefail
shopt -s inherit_errexit
[ -n "${KES_ISOLATED:-}" ] || exec "$(dirname "$0")/../testing/isolate.sh" --loopback bash "$0" "$@"

# shellcheck source=cluster-tests/rigs/common/checks.sh
. "$(dirname "$0")/../../cluster-tests/rigs/common/checks.sh"

port=${KES_BENCH_PORT:-23400}
url=https://127.0.0.1:$port
work=$(mktemp -d)
server=
trap '[ -z "$server" ] || kill "$server" 2>/dev/null || true; rm -rf "$work"' EXIT
programs=()
for program in "$@"; do
    programs+=("$(realpath "$program")")
done
[ ${#programs[@]} -gt 0 ] || { sed -n '2,8s/^# \{0,1\}//p' "$0"; exit 2; }
cd "$work"

"${programs[0]}" identity new --key server.key --cert server.crt --ip 127.0.0.1 >/dev/null
"${programs[0]}" identity new --key admin.key --cert admin.crt >/dev/null
"${programs[0]}" identity new --key app.key --cert app.crt >/dev/null
"${programs[0]}" cluster root-key new --out root.key >/dev/null
identity() { "${programs[0]}" identity of "$1.crt" | tail -n 1 | awk '{print $NF}'; }
cat >config.yml <<CONFIG
version: v1
address: 127.0.0.1:$port
admin:
  identity: $(identity admin)
tls:
  key: server.key
  cert: server.crt
transit:
  enabled: true
cluster:
  name: node1
  address: 127.0.0.1:$((port + 1))
  path: data
  root_key: { file: root.key }
  members: { node1: "127.0.0.1:$((port + 1))" }
CONFIG

ask() { curl -sSf --fail-early --http1.1 --cacert server.crt --cert "$1.crt" --key "$1.key" "$url/v1/$2" "${@:3}"; } # CLIENT PATH OPTION...
ciphertext() { ask app "$1/bench" -d '{}' | sed -E 's/.*("ciphertext":"[^"]*").*/{\1}/'; }                           # ROUTE

# count ROUTE BODY REQUESTS: prints the number of instructions of the busiest thread, which serves the connection.
# The other threads run timers, so their counts depend on the speed of the machine.
count() {
    for _ in $(seq 2 "$3"); do echo "url = $url/v1/$1/bench"; done >urls
    callgrind_control --zero "$server" >/dev/null 2>&1
    ask app "$1/bench" -X PUT -d "$2" -K urls >/dev/null
    callgrind_control --dump "$server" >/dev/null 2>&1
    sed -n 's/^totals: //p' profile.* | sort -n | tail -n 1
    rm profile.*
}

# measure ROUTE BODY: prints the instructions for one request. The difference of two counts omits the TLS handshake.
measure() {
    local few=100 many=5100 first second
    first=$(count "$1" "$2" $few)
    second=$(count "$1" "$2" $many)
    echo "$(((second - first) / (many - few))) instructions for $1: $program"
}

for program in "${programs[@]}"; do
    rm -rf data
    valgrind --fair-sched=yes --tool=callgrind --separate-threads=yes --callgrind-out-file=profile "$program" server --config config.yml >out 2>err &
    server=$!
    retry 120 ask admin key/create/bench -X PUT || fail "$(cat err)"
    ask admin policy/write/app -d '{"allow": ["/v1/key/generate/bench*", "/v1/key/decrypt/bench*"]}'
    ask admin policy/assign/app -d "{\"identity\": \"$(identity app)\"}"
    measure key/generate '{}'
    measure key/decrypt "$(ciphertext key/generate)"
    measure transit/decrypt "$(ciphertext transit/datakey/wrapped)"
    kill "$server"
    wait "$server"
    server=
done
