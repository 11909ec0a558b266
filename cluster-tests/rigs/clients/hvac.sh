#!/usr/bin/env bash
# Tests the Vault transit API with hvac.
# Usage: cluster-tests/rigs/clients/hvac.sh KES CLIENTS
set -euo pipefail
# shellcheck source=cluster-tests/rigs/clients/steps.sh
. "$(dirname "$0")/steps.sh"

hvac() { client python "$here/python/with_hvac.py" "$@"; }
encrypt() { hvac encrypt "$1" <<<"$secret" >"$2"; }
decrypt() { hvac decrypt "$1" <"$2"; }

step "tutorial"
hvac tutorial cards.eu <<<"$("$kes" identity of "$KES_API_KEY")"
"$kes" key create orders other
common_steps orders other Forbidden encrypt decrypt
