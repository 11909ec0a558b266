#!/usr/bin/env bash
# Tests the Vault transit API with the state encryption of OpenTofu.
# Usage: cluster-tests/rigs/clients/opentofu.sh KES CLIENTS
set -euo pipefail
# shellcheck source=cluster-tests/rigs/clients/steps.sh
. "$(dirname "$0")/steps.sh"

tofu() { client "$clients/opentofu/bin/tofu" -chdir="$1" "${@:2}"; }
encrypt() {
    mkdir "$2"
    cat >"$2/main.tf" <<END
terraform {
  encryption {
    key_provider "openbao" "kms" { key_name = "$1" }
    method "aes_gcm" "state" { keys = key_provider.openbao.kms }
    state { method = method.aes_gcm.state }
  }
}
output "card" { value = "$secret" }
END
    tofu "$2" apply -auto-approve -no-color >/dev/null && ! search -F "$secret" -- "$2/terraform.tfstate"
}
decrypt() { tofu "$2" output -no-color -raw card; }

"$kes" key create state other
common_steps state other "permission denied" generate decrypt
