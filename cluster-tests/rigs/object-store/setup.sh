# Starts three nodes with the policy and API key for an object store, and defines functions that control the nodes and
# the object store. Source it from the repository root, with the arguments KES MINIO MC.
kes=$(realpath "$1") minio=$(realpath "$2") mc=$(realpath "$3")

: "${KES_ISOLATED:?the caller must run in scripts/testing/isolate.sh}"
work=$(mktemp -d)
store='' cluster='' load='' nodes=()
stop() { # PID...
    [ $# -gt 0 ] || return 0
    kill "$@" 2>/dev/null || true
    wait "$@" 2>/dev/null || true
}
trap 'stop $load $store $cluster "${nodes[@]}"; rm -rf "$work"' EXIT
until_so() { # WHAT COMMAND...
    local what=$1
    shift
    for _ in $(seq 600); do
        "$@" >/dev/null 2>&1 && return
        sleep 0.1
    done
    echo "never so: $what" >&2
    tail -n 5 "$work"/*.log >&2
    exit 1
}

first=$((20000 + $$ % 1000 * 10))
KES_SERVER=https://127.0.0.1:$first,https://127.0.0.1:$((first + 10)),https://127.0.0.1:$((first + 20))
export KES_SERVER SSL_CERT_FILE=$work/nodes/server.crt
start_cluster() {
    DEV_CLUSTER_PORT=$first KES=$kes bash scripts/dev-cluster.sh "$work/nodes" >"$work/cluster.log" 2>&1 &
    cluster=$!
    until_so "three nodes" grep -q "Three nodes are one cluster" "$work/cluster.log"
}
server() { echo "https://127.0.0.1:$((first + 10 * ($1 - 1)))"; }
start_node() { # N [CONFIGURATION]
    (cd "$work/nodes" && exec "$kes" server --config "${2:-node$1.yml}") >>"$work/node$1.log" 2>&1 &
    nodes[$1]=$!
}
until_ready() { # N...
    local node
    for node in "$@"; do
        until_so "node$node is ready" "$kes" status --check ready --server "$(server "$node")"
    done
}
start_store() {
    "$minio" server "$work/data" --address "127.0.0.1:$((first + 5))" >>"$work/store.log" 2>&1 &
    store=$!
    until_so "the object store is up" mc ls kes
}
mc() { "$mc" --config-dir "$work/mc" --quiet "$@"; }

start_cluster
KES_API_KEY=$(cat "$work/nodes/admin-apikey.txt")
export KES_API_KEY
key=$("$kes" identity 2>/dev/null)
# Give the object store the same policy as in the Docker Compose setup.
rules=$(sed -n '/^  minio:/,/identities:/s/^    - \(.*\)/"\1"/p' scripts/docker-init.sh | paste -sd,)
"$kes" policy create minio - <<<"{\"allow\": [$rules]}"
"$kes" policy assign minio "$("$kes" identity of "$key")"

password=$(od -An -N24 -tx1 /dev/urandom | tr -d ' \n')
export MINIO_ROOT_USER=admin MINIO_ROOT_PASSWORD=$password MINIO_BROWSER=off MINIO_UPDATE=off MINIO_CALLHOME_ENABLE=off
export MINIO_KMS_KES_ENDPOINT=$KES_SERVER MINIO_KMS_KES_API_KEY=$key MINIO_KMS_KES_CAPATH=$SSL_CERT_FILE
export MINIO_KMS_KES_KEY_NAME=minio-default MINIO_KMS_AUTO_ENCRYPTION=on MC_HOST_kes="http://admin:$password@127.0.0.1:$((first + 5))"
