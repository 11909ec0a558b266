#!/usr/bin/env bash
# Tests the dashboard and the alert rules with Debian's Prometheus, which scrapes a cluster over mTLS.
# Every dashboard query must return data, and every alert must fire. Needs prometheus, strace and faketime.
set -euo pipefail
cd "$(dirname "$0")/../../.."

. cluster-tests/rigs/common/checks.sh

if [ -z "${KES_ISOLATED:-}" ]; then
    step "rules and configuration"
    promtool check rules scripts/prometheus/alerts.yml
    promtool check config --syntax-only scripts/prometheus/prometheus.yml
    before=$(cat scripts/grafana/keswick.json)
    python3 scripts/grafana/dashboard.py
    [ "$before" = "$(cat scripts/grafana/keswick.json)" ] || { echo "keswick.json is not what dashboard.py writes" >&2; exit 1; }
    cargo fetch --locked
    exec scripts/testing/isolate.sh --loopback --caches bash cluster-tests/rigs/prometheus/check.sh
fi

# Mount a small disk that the test can fill.
disk=$(mktemp -d)
mount -t tmpfs -o size=400m tmpfs "$disk" || { echo "a small disk for a node cannot be mounted: root is needed" >&2; exit 1; }
trap 'umount "$disk" && rmdir "$disk"' EXIT
ulimit -n 8192 2>/dev/null || true

step "a cluster under a real Prometheus"
KES_TEST_PROMETHEUS=$(command -v prometheus)
export KES_TEST_PROMETHEUS KES_TEST_SMALL_DISK=$disk
cluster-tests/rigs/common/test-filter.sh cluster prometheus:: --nocapture --test-threads=1
