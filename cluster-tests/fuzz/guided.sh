#!/usr/bin/env bash
# Runs a fuzz target with libFuzzer, which is guided by coverage. Needs Debian's package libclang-rt-dev.
#
#     cluster-tests/fuzz/guided.sh TARGET [SECONDS]    default: 60 seconds
#     cluster-tests/fuzz/guided.sh --list | --build
#
# An input that panics, hangs or needs more than 2 GiB is saved in cluster-tests/fuzz/failures/TARGET. The next run
# starts with these inputs, and so repeats the failure. Inputs that reach new code are kept in cargo's target directory.
set -euo pipefail
cd "$(dirname "$0")/../.."
here=cluster-tests/fuzz output=${CARGO_TARGET_DIR:-target} target=${1:-} seconds=${2:-60}

list() { basename -s .rs "$here"/targets/*.rs; }
build() {
    local libraries=(/usr/lib/llvm-*/lib/clang/*/lib/linux/"libclang_rt.fuzzer-$(uname -m).a")
    [ -e "${libraries[0]}" ] || { echo "libFuzzer is missing: install libclang-rt-dev" >&2 && exit 1; }
    KES_LIBFUZZER=${libraries[0]} RUSTC_WORKSPACE_WRAPPER=$PWD/$here/rustc.sh \
        cargo build --locked --quiet --profile test --example fuzz-guided --features libfuzzer
}

case $target in
--list) list; exit ;;
--build) build; exit ;;
esac
if [[ ! -e $here/targets/$target.rs || ! $seconds =~ ^[1-9][0-9]*$ ]]; then
    sed -n '2,8s/^# \{0,1\}//p' "$here/guided.sh" >&2
    exit 2
fi

build
corpus=$output/fuzz-corpus/$target failures=$here/failures/$target
KES_FUZZ_TARGET=$target KES_FUZZ_CORPUS=$corpus exec scripts/testing/isolate.sh --loopback --write "$corpus" --write "$failures" \
    "$output/debug/examples/fuzz-guided" -max_total_time="$seconds" -max_len=16384 -timeout=60 -artifact_prefix="$failures/" \
    "$corpus" "$failures"
