# Functions that run the nodes of scripts/dev-cluster.sh in $work/nodes, and an OpenBao. DEV_CLUSTER_CONFIG is appended to the
# configuration of each node. Source it from the repository root, with the absolute path of the program in `kes`.
. cluster-tests/rigs/common/workspace.sh

# The API port of node 1. Each further node adds 10, and its cluster port is the next one.
first=$((20000 + $$ % 1000 * 10))
# The process ID of each node, by its number.
nodes=()
node_url() { echo "https://127.0.0.1:$((first + 10 * ($1 - 1)))"; } # N

# Writes the files of three nodes, and exports the credentials of their admin. Existing keys and data are kept.
configure_nodes() {
    DEV_CLUSTER_CONFIG=${DEV_CLUSTER_CONFIG:-} DEV_CLUSTER_PORT=$first KES=${kes:?} \
        bash "$checkout/scripts/dev-cluster.sh" --no-start "$work/nodes" 2>>"$work/cluster.log"
    KES_API_KEY=$(cat "$work/nodes/admin-apikey.txt")
    export KES_API_KEY SSL_CERT_FILE=$work/nodes/server.crt
}

start_node() { # N [CONFIGURATION]
    (cd "$work/nodes" && exec "$kes" server --config "${2:-node$1.yml}") >>"$work/node$1.log" 2>&1 &
    nodes[$1]=$!
}

kill_node() { # N
    kill -9 "${nodes[$1]}"
    wait "${nodes[$1]}" 2>/dev/null || true
    unset "nodes[$1]"
}

until_ready() { # N...
    local node
    for node in "$@"; do retry 120 "$kes" status --check ready --server "$(node_url "$node")"; done
}

# Stops the nodes that run, starts all three with the current DEV_CLUSTER_CONFIG, and waits until the cluster is healthy.
start_cluster() {
    local node
    stop_cluster
    configure_nodes
    for node in 1 2 3; do start_node "$node"; done
    for node in 1 2 3; do retry 120 mentions healthy "$kes" cluster status --server "$(node_url "$node")"; done
    until_ready 1 2 3
}

stop_cluster() {
    stop "${nodes[@]}"
    nodes=()
}

# Starts OpenBao in memory, with the root token `root`. Sets `openbao` to its process ID.
start_openbao() { # PROGRAM PORT
    env -i HOME="$work" "$1" server -dev -dev-no-store-token -dev-root-token-id=root -dev-listen-address="127.0.0.1:$2" \
        >"$work/openbao.log" 2>&1 &
    # shellcheck disable=SC2034 # The caller uses it.
    openbao=$!
    retry 120 env -i HOME="$work" BAO_ADDR="http://127.0.0.1:$2" BAO_TOKEN=root "$1" secrets list
}
