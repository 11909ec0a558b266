#!/usr/bin/env bash
# Measures the CPU time per request of the server against a bare actix-web handler.
#
#     scripts/bench/run.sh [--all] [--rounds N] [--seconds S] [--shapes LIST] [--audit] [--traces]
#                      [--plain | --against PROGRAM] [--check]
#     scripts/bench/run.sh cluster [--rounds N] [--seconds S] [--failovers N] [--keys N]
#     scripts/bench/run.sh openbao [--rounds N] [--seconds S] [--failovers N] [--against PROGRAM] [--chart FILE | --only LIST]
#     scripts/bench/run.sh kv [--rounds N] [--seconds S]
#     scripts/bench/run.sh s3 [--rounds N] [--seconds S] [--failures N]
#     scripts/bench/run.sh soak [--minutes N]
#
# The first form takes about six minutes after the build; `--seconds 1 --rounds 3` gives a rough result in 90 s.
# `--against PROGRAM` compares with another build of the server instead, to show the cost of a change.
# `cluster` measures a three-node cluster on this machine (about three minutes).
# `openbao` compares that cluster with three OpenBao nodes, which also use Raft (about ten minutes).
# `kv` compares reads of KV secrets with OpenBao, and measures listings (about four minutes). It needs wrk.
# `s3` measures at the S3 endpoint of a real MinIO (about five minutes). It needs root, wrk and micromamba.
# `soak` puts a cluster under load for 15 minutes. It fails if a node's resource usage grows, a request fails, the
# leader changes or an error is logged.
#
# With KES_TEST_PROGRAM=FILE, it measures that program instead of building one.
set -euo pipefail
kes=${KES_TEST_PROGRAM:+$(realpath -e "$KES_TEST_PROGRAM")}
cd "$(dirname "$0")/../.."

target=${CARGO_TARGET_DIR:-target}
if [ "${1-}" = openbao ] || [ "${1-}" = kv ]; then
    . cluster-tests/rigs/keystores/servers.sh
fi

if [ -z "$kes" ]; then
    cargo build --release --locked --bin kes
    kes=$target/release/kes
fi

echo "Machine: $(uname -sr), $(nproc) processors," \
    "$(sed -n 's/^model name[^:]*: *//p' /proc/cpuinfo | head -n 1)," \
    "$(awk '/^MemTotal/ { printf "%.0f GiB RAM", $2 / 1048576 }' /proc/meminfo)," \
    "load average $(cut -d ' ' -f 1 /proc/loadavg)"
echo "Revision: $(git describe --always --dirty 2>/dev/null || echo unknown)"

if [ "${1-}" = kv ]; then
    exec scripts/testing/isolate.sh --loopback scripts/bench/kv.py "$kes" "$KES_TEST_OPENBAO" "${@:2}"
fi
if [ "${1-}" = s3 ]; then
    . cluster-tests/rigs/object-store/install.sh
    exec scripts/testing/isolate.sh --loopback cluster-tests/rigs/object-store/benchmark.py "$kes" "$minio" "$mc" "${@:2}"
fi

cargo build --release --locked --example bench-load
cargo build --release --locked --manifest-path scripts/bench/bare/Cargo.toml --target-dir "$target" --examples

# The benchmark has its own timeouts. This one is a fallback in case they fail.
exec timeout --kill-after=10 3600 "$target/release/examples/bench-load" "$@" --kes "$kes"
