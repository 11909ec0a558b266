#!/usr/bin/env bash
# Runs the tests whose names contain FILTER, including ignored tests: cluster-tests/rigs/common/test-filter.sh TARGET FILTER [ARGUMENT...]
#
# Fails if no test matches, for example after a rename. Plain `cargo test` would succeed in that case.
# TARGET is "lib" (the unit tests of all crates) or "cluster". The remaining arguments are passed to the test program.
set -euo pipefail
cd "$(dirname "$0")/../../.."

target=(--test "$1")
[ "$1" != lib ] || target=(--lib)
tests=$(cargo test --locked "${target[@]}" "$2" -- --list)
grep -q ': test$' <<<"$tests" || { echo "no test of '$1' has '$2' in its name" >&2; exit 3; }
exec cargo test --locked "${target[@]}" "$2" -- --include-ignored "${@:3}"
