#!/usr/bin/env bash
# Prints how many instructions each server program executes to generate a data key with a cached key.
#
#   scripts/bench/instructions.sh PROGRAM...
#
# On a busy machine, CPU time varies by 20 % and this count by 0.2 %. The count ignores lock and memory costs.
# Needs valgrind and curl.
set -euo pipefail
[ -n "${KES_ISOLATED:-}" ] || exec "$(dirname "$0")/../testing/isolate.sh" bash "$0" "$@"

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
cat >config.yml <<CONFIG
version: v1
address: 127.0.0.1:$port
admin:
  identity: $("${programs[0]}" identity of admin.crt | tail -n 1 | awk '{print $NF}')
tls:
  key: server.key
  cert: server.crt
keystore:
  fs:
    path: ./keys
CONFIG

ask() { curl -sf --http1.1 --cacert server.crt --cert admin.crt --key admin.key "$@"; }

# count PROGRAM REQUESTS: prints the number of instructions that the server executes from start to exit.
count() {
    rm -rf keys
    valgrind --tool=cachegrind --cache-sim=no --cachegrind-out-file=/dev/null "$1" server --config config.yml \
        >out 2>err &
    server=$!
    for _ in $(seq 100); do
        ! ask -o /dev/null "$url/version" || break
        kill -0 "$server" 2>/dev/null || { cat err >&2; exit 1; }
        sleep 0.2
    done
    ask -X PUT "$url/v1/key/create/bench"
    for _ in $(seq "$2"); do
        printf 'url = "%s/v1/key/generate/bench"\noutput = /dev/null\n' "$url"
    done >urls
    ask -X PUT -d '{}' -K urls
    kill "$server"
    wait "$server"
    server=
    sed -n 's/.*I *refs: *//p' err | tr -d ,
}

few=1000 many=6000
for program in "${programs[@]}"; do
    first=$(count "$program" "$few")
    second=$(count "$program" "$many")
    echo "$(((second - first) / (many - few))) instructions a request: $program"
done
