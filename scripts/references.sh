#!/usr/bin/env bash
# Rewrites the generated files: proto/openapi/kes.json, and reference/http-api.md and reference/commands.md of the manual.
set -euo pipefail
cd "$(dirname "$0")/.."

tests=$(cargo test --test cluster --no-run --message-format json-render-diagnostics |
    jq -r 'select(.target.name == "cluster") | .executable')
# Tests usually see a read-only checkout.
KES_TEST_REWRITE=1 scripts/testing/isolate.sh --loopback --write proto/openapi --write src/docs/reference "$tests" references::
