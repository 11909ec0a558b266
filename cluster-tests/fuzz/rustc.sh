#!/usr/bin/env bash
# Compiler wrapper (RUSTC_WORKSPACE_WRAPPER) that adds libFuzzer's coverage counters to the crates with parsers.
# Dependencies don't pass through it, so their build for the tests is reused.
set -euo pipefail

coverage=(-C passes=sancov-module -C llvm-args=-sanitizer-coverage-level=3)
for option in inline-8bit-counters pc-table trace-compares; do coverage+=(-C "llvm-args=-sanitizer-coverage-$option"); done

case ${CARGO_CRATE_NAME:-} in
keswick_base | keswick_crypto | keswick_wire | keswick_state_machine | keswick_config | fuzz_guided)
    flags=(-C opt-level=1 "${coverage[@]}")
    ;;
*) flags=(-C opt-level=0) ;;
esac
[ "${CARGO_CRATE_NAME:-}" != fuzz_guided ] || flags+=(-C link-args="$KES_LIBFUZZER -lstdc++ -lm -lc")
exec "$@" "${flags[@]}" -C debuginfo=0
