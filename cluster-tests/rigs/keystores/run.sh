#!/usr/bin/env bash
# Runs the tests of external keystores against the real servers, which it installs below the target folder.
# Usage: cluster-tests/rigs/keystores/run.sh [FILTER]     FILTER: run only the tests whose names contain it
# KES_TEST_TOKEN_SECONDS and KES_TEST_SEALED_SECONDS extend the tests of token renewal and of a sealed keystore.
set -euo pipefail
cd "$(dirname "$0")/../../.."
filter=${1:-}
. cluster-tests/rigs/keystores/servers.sh

. cluster-tests/rigs/common/checks.sh

# Number of test programs in which FILTER matched no test. It only has to match in one of the two.
unmatched=0
run() { # TARGET FILTER [ARGUMENT...]
    local code=0
    cluster-tests/rigs/common/test-filter.sh "$@" || code=$?
    if [ "$code" = 3 ] && [ -n "$filter" ] && [ $((unmatched += 1)) = 1 ]; then return; fi
    return "$code"
}

step "keystores against real servers"
run lib "live_tests::$filter"
step "kes in front of real servers"
run cluster "external_stores::$filter" --test-threads=2
