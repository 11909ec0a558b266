#!/usr/bin/env bash
# Tests two sites with a slow link and a real object store under load, with the settings and the commands of the manual.
# Usage: cluster-tests/rigs/object-store/two-sites.sh KES MINIO MC
set -euo pipefail
[ -n "${KES_ISOLATED:-}" ] || exec "$(dirname "$0")/../../../scripts/testing/isolate.sh" --loopback bash "$0" "$@"
cd "$(dirname "$0")/../../.."
. cluster-tests/rigs/common/manual-blocks.sh
manual=$PWD/src/docs/deploy/two-sites.md
. cluster-tests/rigs/object-store/setup.sh

port() { echo $((first + 10 * ($1 - 1) + $2)); } # NODE 1: the port for other nodes; NODE 2: the same port behind the link
servers() { for node in "$@"; do node_url "$node"; done | paste -sd,; }
voters_are() { [ "$("$kes" cluster status --json | jq -r '[.members[] | select(.voter).name] | sort | join(" ")')" = "$*" ]; }
# Replaces the shell with the command of a section of the manual that has PATTERN.
follow() { # SECTION PATTERN [SED_SCRIPT] [FLAG...]
    local line
    read -ra line < <(commands "$manual" "$1" | grep -m1 -- "$2" | sed "s/^sudo .*-u kes //; s/#.*//; ${3:-}")
    cd "$work/nodes" && exec "$kes" "${line[@]:1}" "${@:4}"
}
start_link() {
    local pairs=()
    for node in {1..6}; do pairs+=("$(port "$node" 2):$(port "$node" 1)"); done
    python3 cluster-tests/rigs/object-store/link.py "${pairs[@]}" &
    link=$!
}
start_load() { # WHAT
    python3 cluster-tests/rigs/object-store/load.py "http://127.0.0.1:$((first + 5))/bucket" 0 20 "$1" >"$work/load" 2>&1 &
    load=$!
    retry 120 grep -q . "$work/load"
}
end_load() {
    kill "$load"
    wait "$load" || { cat "$work/load" && fail "a request of the object store has failed"; }
    cat "$work/load"
}
# Creates a key, and saves a data key of it.
create() { "$kes" key create "$1" && "$kes" key dek "$1" >"$work/dek" && mv "$work/dek" "$work/$1.dek"; }
decrypt() { "$kes" key decrypt "$1" "$(jq -r .ciphertext "$work/$1.dek")" "${@:2}"; }
all_keys_decrypt() {
    local file count=0
    for file in "$work"/*.dek; do
        decrypt "$(basename "$file" .dek)" | grep -qF "$(jq -r .plaintext "$file")" || fail "$file does not decrypt"
        count=$((count + 1))
    done
    echo "all $count keys decrypt"
}

step "a second site is added"
id=$("$kes" cluster status --json | jq -r .cluster_id)
stop_cluster
for node in {4..6}; do
    sed "s/name: node1/name: node$node/; s/data1/data$node/; /^  members:/,\$d; s/:$(port 1 0)/:$(port "$node" 0)/
        s/address: \(.*\):$(port 1 1)/address: \1:$(port "$node" 1)\n  advertise: \1:$(port "$node" 1)/" \
        "$work/nodes/node1.yml" >"$work/nodes/node$node.yml"
done
start_link
for node in {1..6}; do
    if [ "$node" -le 3 ]; then site=east others=(4 5 6); else site=west others=(1 2 3); fi
    {
        commands "$manual" 'Add a second site' yaml | sed "1s/.*/  id: \"$id\"/; s/site: .*/site: $site/"
        echo "  routes:"
        for other in "${others[@]}"; do echo "    127.0.0.1:$(port "$other" 1): 127.0.0.1:$(port "$other" 2)"; done
    } >>"$work/nodes/node$node.yml"
    start_node "$node"
done
until_ready 1 2 3
for node in {4..6}; do
    retry 120 "$kes" cluster status --server "$(node_url "$node")"
    (follow 'Add a second site' ' join ' "s/node4 .*/node$node 127.0.0.1:$(port "$node" 1)/")
done
until_ready 4 5 6
MINIO_KMS_KES_ENDPOINT=$(servers {1..6}) start_store
"$kes" cluster essential-key add minio-default
mc mb kes/bucket
mc anonymous set public kes/bucket
retry 120 mentions 'east: node1, node2, node3$' "$kes" cluster status --server "$(node_url 1)"
retry 120 mentions 'west: node4, node5, node6; up to date' "$kes" cluster status

step "planned switches"
start_load "the sites are switched, also with a command that is killed after each step"
(for number in {1..9999}; do create "switch-$number" || true && sleep 0.3; done) 2>>"$work/writer.log" &
writer=$!
for is_killed in '' yes; do
    for target in 'west node4 node5 node6' 'east node1 node2 node3'; do
        began=$SECONDS runs=0 output=''
        until [[ $output == *'has all voters'* ]]; do
            runs=$((runs + 1))
            [ "$runs" -le 20 ] || fail "the switch does not end: $output"
            exec {pipe}< <(follow 'Switch to the other site' ' switch ' "s/west/${target%% *}/" --yes 2>&1)
            command=$!
            while read -r output <&"$pipe" && [[ $output != *'has all voters'* ]]; do
                [[ $output != Error* ]] || fail "$output"
                [[ $is_killed$output != yesDone* ]] || { kill -9 "$command" 2>/dev/null || true; break; }
            done
            exec {pipe}<&-
        done
        voters_are "${target#* }" || fail "the voters are not those of ${target%% *}"
        echo "switched to ${target%% *} in $((SECONDS - began)) s; runs of the command: $runs"
    done
done
stop "$writer"
end_load
all_keys_decrypt

step "the first site is lost with changes that the second has not received"
stop "$store"
MINIO_KMS_KES_ENDPOINT=$(servers 4 5 6) start_store
start_load "the second site takes over"
kill -STOP "$link"
create lost
retry 120 mentions 'west: .* behind' "$kes" cluster status
kill -9 "${nodes[@]:1:3}"
KES_SERVER=$(servers 4 5 6)
retry 120 mentions 'complete as of' "$kes" cluster status
began=$SECONDS
# The log of each node is equally new, because no change was in flight when the link was cut.
stop "${nodes[4]}"
(follow 'Take over' ' take-over ' 's|/etc/kes/config.yml|node4.yml|' --yes)
start_node 4
until_ready 4 5 6
echo "the second site has a leader $((SECONDS - began)) s after the takeover began"
[ $((SECONDS - began)) -lt 30 ] || fail "that is too late"
mentions 'taken over' decrypt lost
mentions 'taken over' "$kes" key create lost
retry 120 voters_are node4 node5 node6
end_load

step "the first site returns"
kill -9 "$link"
start_link
for node in 1 2 3; do
    (follow 'The first site returns' ' rejoin ' "s|/etc/kes/config.yml|node$node.yml|" --yes) >"$work/rejoin.log" 2>&1 &
    rejoin=$!
    retry 120 grep -q "Start node$node" "$work/rejoin.log"
    start_node "$node"
    wait "$rejoin" || fail "$(cat "$work/rejoin.log")"
    cat "$work/rejoin.log"
    file=$(sed -n 's/.*snapshot merge //p' "$work/rejoin.log")
    [ -z "$file" ] || (follow 'The first site returns' ' merge ' "s|[^ ]*\.snapshot|$file|")
done
(follow 'The first site returns' ' end-takeover' '' --yes)
create after-the-return
until_ready 1 2 3
(follow 'The first site returns' ' switch ' '' --yes)
voters_are node1 node2 node3 || fail "the voters are not those of the first site"
KES_SERVER=$(servers 1 2 3) all_keys_decrypt
