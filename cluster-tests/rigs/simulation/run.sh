#!/usr/bin/env bash
# Runs the deterministic simulation of the cluster (src/docs/design/simulation.md):
#
#     cluster-tests/rigs/simulation/run.sh SEED [--steps N,N...] [--trace]    plays one seed; shortens a run that fails
#     cluster-tests/rigs/simulation/run.sh search [--help]                    plays many seeds
#
# The first call compiles everything with optimization, in target/simulation or in CARGO_TARGET_DIR. A seed does the
# same here as in `cargo test`, only faster.
set -euo pipefail
cd "$(dirname "$0")/../../.."

export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$PWD/target/simulation} CARGO_PROFILE_TEST_OPT_LEVEL=2
exec cargo test --locked --test simulation -- simulate "$@"
