# shellcheck shell=bash disable=SC2154 # steps.sh sets the variables
# Functions that put a store behind the sidecar of the manual, and let the nodes fail. Source this file after steps.sh.
# shellcheck source=cluster-tests/rigs/common/manual-blocks.sh
. "$here/../common/manual-blocks.sh"
# shellcheck disable=SC2034 # The caller uses it.
sidecar=https://127.0.0.1:7370

# Follows a section of the manual, which writes `store-access`, and starts the sidecar.
start_sidecar() { # SECTION
    mkdir bin && ln -s "$kes" bin/kes
    PATH=$work/bin:$PATH KES_CA_FILE=$SSL_CERT_FILE KES_SERVER=$(node_url 1),$(node_url 2),$(node_url 3) \
        paste_into bash "$(commands "$checkout/src/docs/deploy/sidecar.md" "$1")" >/dev/null
    daemon sidecar "$kes" sidecar store-access
    wait_for "$kes" diagnose --sidecar store-access
}

# Repeats a request until the file `stop` exists. Appends the exit code and the milliseconds of each to `requests`.
repeat_request() { # COMMAND...
    local began code
    while [ ! -e stop ]; do
        began=${EPOCHREALTIME/[.,]/} code=0
        "$@" >>requests.log 2>&1 || code=$?
        echo "$code $(((${EPOCHREALTIME/[.,]/} - began) / 1000))" >>requests
        sleep 0.1
    done
}
has_requests() { [ "$(wc -l <requests)" -ge "$1" ]; }
until_more_requests() { wait_for has_requests $(($(wc -l <requests) + 20)); }

# Kills, freezes and restarts each node in turn, which is the order in which the sidecar moves on. No call of the two
# functions may fail, or take over a second.
survives_failing_nodes() { # READ UPLOAD
    local event node request loops=()
    : >requests
    for request; do
        repeat_request "$request" &
        loops+=($!)
    done

    for event in KILL STOP TERM; do
        for node in 1 2 3; do
            kill -$event "${nodes[node]}"
            [ $event = STOP ] || wait "${nodes[node]}" 2>/dev/null || true
            until_more_requests
            if [ $event = STOP ]; then kill -CONT "${nodes[node]}"; else start_node $node; fi
            until_ready $node
        done
    done

    touch stop
    wait "${loops[@]}"
    awk '{ failed += $1 != 0; if ($2 > longest) longest = $2 }
        END { print failed " of " NR " requests failed, and the longest took " longest " ms"; exit failed || longest > 1000 }' requests
}
