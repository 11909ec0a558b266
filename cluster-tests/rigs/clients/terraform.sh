#!/usr/bin/env bash
# Tests the Vault transit API or the AWS KMS API with the provider that Terraform has for it.
# Usage: cluster-tests/rigs/clients/terraform.sh KES CLIENTS transit|aws
set -euo pipefail
# shellcheck source=cluster-tests/rigs/clients/steps.sh
. "$(dirname "$0")/steps.sh"

case ${3:-} in
transit) denied="permission denied" ;;
aws) denied=AccessDeniedException ;;
*) fail "name an API: transit or aws" ;;
esac
terraform() { client env TF_VAR_endpoint="$KES_SERVER" TF_CLI_ARGS=-no-color TF_INPUT=0 terraform -chdir="$1" "${@:2}"; }
# Applies a configuration, and prints its output `result`.
apply() { terraform "$1" apply -auto-approve "${@:2}" >terraform.log && jq -er .outputs.result.value "$1/terraform.tfstate"; }
encrypt() { apply encrypt -var "key=$1" -var "input=$secret" >"$2"; }
decrypt() { apply decrypt -var "key=$1" -var "input=$(cat "$2")"; }
has_no_changes() { terraform keys plan -detailed-exitcode "$@"; }

# Use the providers in place. After `terraform init`, every command would compute the checksum of a very large program.
providers=$clients/programs/plugins/registry.terraform.io/hashicorp
cat >.terraformrc <<END
provider_installation {
  dev_overrides {
    "hashicorp/aws"   = "$(echo "$providers"/aws/*/*)"
    "hashicorp/vault" = "$(echo "$providers"/vault/*/*)"
  }
}
END
for configuration in keys encrypt decrypt; do
    mkdir $configuration
    cp "$here"/terraform/{variables.tf,"$3"/{provider,$configuration}.tf} $configuration
done

step "tutorial"
apply keys -var updated=false
has_no_changes -var updated=false
if [ "$3" = transit ]; then rejects "deletion is not allowed" terraform keys destroy -auto-approve -var updated=false; fi
keys=$(apply keys)
read -r key other <<<"$keys"

common_steps "$key" "$other" "$denied" encrypt decrypt

step "the keys still match the configuration, and can be destroyed"
"$kes" key version enable "$key" 1
has_no_changes
terraform keys destroy -auto-approve >terraform.log
prints "$key" "$kes" key ls --deleted
