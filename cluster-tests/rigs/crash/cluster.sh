# Functions that set up three nodes in the folder $work and start them individually.
# Sourced by the other scripts in this folder.

target=$(realpath "${CARGO_TARGET_DIR:-target}")/debug
kes=$target/kes
cargo build --locked --bin kes
first=$((20000 + RANDOM % 10000))
pids=()
port() { echo $((first + 10 * $1 + $2)); }
url() { echo "https://127.0.0.1:$(port "$1" 0)"; }

# Writes keys, certificates and configuration files. The data directories are $work/data1 to $work/data3.
prepare() {
    umask 077
    cd "${work:?}" || exit
    "$kes" cluster root-key new --out root.key >/dev/null
    "$kes" identity new --key server.key --cert server.crt --ip 127.0.0.1 --dns localhost >/dev/null
    local admin node
    admin=$("$kes" identity 2>/dev/null)
    export KES_API_KEY=$admin SSL_CERT_FILE=$work/server.crt
    for node in 1 2 3; do
        cat >"node$node.yml" <<CONFIG
version: v1
address: 127.0.0.1:$(port "$node" 0)
admin:
  identity: $("$kes" identity of "$admin")
tls:
  key: $work/server.key
  cert: $work/server.crt
cluster:
  name: node$node
  address: 127.0.0.1:$(port "$node" 1)
  path: $work/data$node
  root_key:
    file: $work/root.key
  members:
    node1: 127.0.0.1:$(port 1 1)
    node2: 127.0.0.1:$(port 2 1)
    node3: 127.0.0.1:$(port 3 1)
CONFIG
    done
}

start() { # NODE [VARIABLE=VALUE...]
    local node=$1
    shift
    env "$@" "$kes" server --config "node$node.yml" >>"node$node.out" 2>>"node$node.err" &
    pids[node]=$!
}

stop_all() {
    local pid
    for pid in "${pids[@]}"; do kill -9 "$pid" 2>/dev/null || true; done
    wait 2>/dev/null
}

# Waits for a command to succeed, for at most a minute.
until_true() { # WHAT COMMAND...
    local what=$1
    shift
    for _ in $(seq 600); do
        if "$@" >/dev/null 2>&1; then return; fi
        sleep 0.1
    done
    fail "in vain: $what"
}

fail() {
    echo "FAILED: $*" >&2
    tail -n 5 "$work"/node*.err >&2
    exit 1
}

status() { "$kes" cluster status --json -s "$(url "$1")"; }
field() { grep -o "\"$1\": *\"\{0,1\}[^\",}]*" | head -n 1 | sed 's/.*: *"\{0,1\}//'; }
is_healthy() { [ "$(status "$1" | field health)" = healthy ]; }
create() { KES_SERVER=$(url "$1") "$kes" key create "$2" >/dev/null; }
dek() { KES_SERVER=$(url "$1") "$kes" key dek "$2" >/dev/null; }
