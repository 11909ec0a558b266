#!/usr/bin/env bash
# Causes incidents in three-node clusters, and checks what `kes cluster diagnose`, the logs and the alerts report.
# The alert rules have their real durations, so all incidents take about 15 minutes. Needs Prometheus and libfaketime.
#
#     cluster-tests/rigs/incidents/run.sh KES [INCIDENT]...
#
# Three incidents run only if they are named: `idle` takes an hour, and `downgrade` and `stuck-upgrade` need a debug build.
set -euo pipefail
here=$(dirname "$0")
[ -n "${KES_ISOLATED:-}" ] || exec "$here/../../../scripts/testing/isolate.sh" --loopback bash "$0" "$@"
exec python3 -B "$here/play.py" "$@"
