#!/usr/bin/env bash
# Simulates power cuts. Records with strace every system call by which the storage changes files, and reconstructs the
# files that a power cut would have left at many points. Opens each result with the real storage code, and checks that
# it contains every write acknowledged up to that point.
# Fails if a write is lost. As a self-test, it also fails if it detects no loss when it omits our fsyncs of the database.
#
#     cluster-tests/rigs/crash/power-cut.sh [CUTS [SEED]]
#
# Makes three recordings:
# - the storage alone, through its whole life cycle (votes, log, truncation, snapshots, installed snapshots,
#   a restart, a new database, a change that needs a new table, idle periods)
# - the same on a file system that can't exchange directories, with cuts between the renames that replace the database
# - a single-node cluster that is killed with `kill -9` while clients create keys
#
# SEED and the recording determine when the power is cut and which data survives. The recording is kept if a write is
# lost. Each recording is cut CUTS times (default 500). The self-test adds more cuts, until the first loss. Takes about
# a minute. Set KES to the absolute path of a program, such as a release build, to use it for the last recording.
set -euo pipefail
[ -n "${KES_ISOLATED:-}" ] || exec "$(dirname "$0")/../../../scripts/testing/isolate.sh" --caches bash "$0" "$@"
cd "$(dirname "$0")/../../.."
cuts=${1:-500}
seed=${2:-1}
command -v strace >/dev/null || { echo "strace is missing" >&2; exit 1; }
unset RUST_BACKTRACE
cargo build --locked --profile test --bin kes --example power-cut
target=$(realpath "${CARGO_TARGET_DIR:-target}")/debug
kes=${KES:-$target/kes}
replay=$target/examples/power-cut

# Work in memory if possible: only the recorded system calls matter, not what reaches a real disk.
shm=$(df --output=avail /dev/shm 2>/dev/null | tail -n 1 || true)
if [ -z "${TMPDIR:-}" ] && [ -w /dev/shm ] && [ "${shm:-0}" -gt $((4 << 20)) ]; then export TMPDIR=/dev/shm; fi
work=$(mktemp -d)
pids=()
cleanup() {
    for pid in "${pids[@]}"; do kill -9 "$pid" 2>/dev/null || true; done
    [ -n "${keep:-}" ] || rm -rf "$work"
}
trap cleanup EXIT

# System calls that can change a file. The replay rejects a recording with a call that it doesn't support.
calls=open,openat,creat,write,writev,pwrite64,pwritev,pwritev2,read,lseek,ftruncate,truncate,fallocate
calls+=,fsync,fdatasync,sync_file_range,rename,renameat,renameat2,link,linkat,symlink,symlinkat
calls+=,unlink,unlinkat,mkdir,mkdirat,rmdir,copy_file_range,sendfile,splice
record() { # FOLDER [OPTION OF STRACE]... COMMAND...
    local folder=$1
    shift
    timeout 300 strace -f -y -xx -s 16777216 --seccomp-bpf -e trace="$calls" \
        -e signal=none -o "$folder/trace" "$@"
}

cut() { # FOLDER ARGUMENTS...
    local folder=$1
    shift
    echo "=== $(basename "$folder")"
    # Redirect stderr, where the database engine reports damaged files.
    timeout 1200 "$replay" replay "$folder" "$folder/trace" --seed "$seed" --cuts "$cuts" "$@" 2>"$folder/replay.err" && return
    keep=1
    tail -n 3 "$folder/replay.err" >&2
    echo "FAILED: something is lost, or a loss that must be there was not found; the recording is in $folder" >&2
    exit 1
}

mkdir "$work/storage" "$work/renames" "$work/server"
record "$work/storage" "$replay" write "$work/storage"
# Each of the three installed snapshots has started a new table.
grep -aq state-4 "$work/storage/node/db/db" || { echo "the large change has not needed a new table" >&2; exit 1; }
record "$work/renames" -e inject=renameat2:error=EINVAL "$replay" write "$work/renames"
grep -q 'RENAME_EXCHANGE.*INJECTED\|renameat2 resumed.*INJECTED' "$work/renames/trace" || { echo "no exchange has failed" >&2; exit 1; }

# Record a single-node cluster that is killed with `kill -9` while clients create keys.
cd "$work/server"
umask 077
"$kes" cluster root-key new --out root.key >/dev/null
"$kes" identity new --key server.key --cert server.crt --ip 127.0.0.1 --dns localhost >/dev/null
admin=$("$kes" identity 2>/dev/null)
port=$((20000 + RANDOM % 10000))
cat >node.yml <<CONFIG
version: v1
address: 127.0.0.1:$port
admin:
  identity: $("$kes" identity of "$admin")
tls:
  key: server.key
  cert: server.crt
cluster:
  name: node1
  address: 127.0.0.1:$((port + 1))
  path: $PWD/node
  root_key:
    file: root.key
  members:
    node1: 127.0.0.1:$((port + 1))
CONFIG
cat >load.sh <<'LOAD'
set -eu
kes=$1

serve() {
    "$kes" server --config node.yml >>server.out 2>>server.err &
    server=$!
    for _ in $(seq 200); do
        "$kes" cluster status 2>/dev/null | grep -q healthy && return
        sleep 0.05
    done
    cat server.err >&2
    exit 1
}
create() { # FIRST LAST: every key that the client was told of is said
    for number in $(seq "$1" "$2"); do
        "$kes" key create "key-$number" >/dev/null && echo "key key-$number" >>said
    done
}
serve
create 1 30 & one=$!
create 101 130 & two=$!
wait "$one" "$two"
(create 201 230 || true) 2>/dev/null & three=$!
sleep 0.3
kill -9 "$server"
wait "$three" || true
serve
create 301 320
kill "$server"
wait "$server"
LOAD
export KES_SERVER=https://127.0.0.1:$port KES_API_KEY=$admin SSL_CERT_FILE=$PWD/server.crt
record "$work/server" bash load.sh "$kes"

cut "$work/storage"
cut "$work/renames"
cut "$work/server" --server
echo "nothing that was acknowledged is lost"
