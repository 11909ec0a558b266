#!/usr/bin/env bash
# Runs many rounds of the randomised tests (`cargo test` runs only a few), and prints their seeds and statistics:
#
#     scripts/suites/random-rounds.sh [SUITE]...
#
# Suites (default: all): faults mishaps crashes races leaders keystores migrations protocol procedures power-cuts
# A failure prints the command that reproduces it. Set KES_FAULT_SEED to run the rounds of a specific seed.
set -euo pipefail
cd "$(dirname "$0")/../.."
. scripts/testing/store-servers.sh
# The tests run one at a time here, so their clients can be faster than in `cargo test`.
export KES_CLIENT_PAUSE_MS=${KES_CLIENT_PAUSE_MS:-12}

# play FILTER: runs the cluster tests whose names contain FILTER, one at a time.
play() {
    scripts/testing/test-filter.sh cluster "$1" --nocapture --test-threads=1
}

run() {
    case $1 in
    faults) KES_FAULT_ROUNDS=100 play faults::random_faults ;;
    mishaps) KES_MISHAP_ROUNDS=35 play random_mishaps ;;
    crashes) KES_CRASH_ROUNDS=100 play crash ;;
    races) KES_RACE_NAMES=500 play azure_race ;;
    leaders) KES_MISHAP_ROUNDS=50 play openbao_leaders ;;
    keystores) KES_MISHAP_ROUNDS=100 play keystore_rounds ;;
    migrations) KES_MIGRATION_KEYS=800 play migration:: ;;
    protocol) PROPTEST_CASES=6000 scripts/testing/test-filter.sh lib every_order_of_calls ;;
    procedures) KES_PROCEDURES=/ play procedures:: ;;
    power-cuts) bash scripts/crash/power-cut.sh 1000 "${KES_FAULT_SEED:-$RANDOM}" ;;
    *) echo "no such suite: $1" >&2; exit 2 ;;
    esac
}

[ $# -gt 0 ] || set -- faults mishaps crashes races leaders keystores migrations protocol procedures power-cuts
for suite in "$@"; do
    printf '\n== %s\n' "$suite"
    run "$suite"
done
