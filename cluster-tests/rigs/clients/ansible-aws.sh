#!/usr/bin/env bash
# Tests the AWS KMS API with the Ansible modules kms_key and kms_key_info. They manage keys, and do not encrypt.
# Usage: cluster-tests/rigs/clients/ansible-aws.sh KES CLIENTS
set -euo pipefail
# shellcheck source=cluster-tests/rigs/clients/steps.sh
. "$(dirname "$0")/steps.sh"

# shellcheck source=cluster-tests/rigs/clients/ansible.sh
. "$here/ansible.sh"
kms_key() { returns "$1" amazon.aws.kms_key "endpoint_url=$KES_SERVER $2"; }
kms_key_info() { returns ".kms_keys | $1" amazon.aws.kms_key_info "endpoint_url=$KES_SERVER ${2:-}"; }

step "tutorial"
kms_key '.changed and .tags == {team: "shop"}' "alias=orders description=Orders tags=team=shop"
orders="alias=orders description=Sales tags=stage=test enable_key_rotation=true"
kms_key '.changed and .description == "Sales" and .tags == {stage: "test"} and .enable_key_rotation' "$orders"
kms_key '.changed == false' "$orders"
kms_key_info 'length == 1 and .[0].description == "Sales"' "filters=tag:stage=test"
key=$(module amazon.aws.kms_key_info "endpoint_url=$KES_SERVER alias=orders" | jq -er '.kms_keys[0].key_id')
kms_key '.key_state == "Disabled"' "alias=other enabled=false"
kms_key '.changed and .key_state == "PendingDeletion"' "alias=other state=absent pending_window=7"
kms_key '.changed == false' "alias=other state=absent"
kms_key '.changed and .key_state == "Enabled"' "alias=other"

step "rotation"
"$kes" key rotate "$key"
kms_key '.changed == false' "$orders"

step "a second node, after the first is killed"
kill_first_node
connect 2
kms_key '.changed == false' "$orders"

step "a restart of all nodes"
start_cluster
kms_key '.changed == false' "$orders"

step "a policy for one key"
restricted=$(api_key_for "$key" describe edit '/v1/key/list/*')
connect 2 "$restricted"
kms_key '.changed and .description == "Mine"' "alias=orders description=Mine"
kms_key_info '.[0].description == "Mine"' "alias=orders"
rejects AccessDeniedException module amazon.aws.kms_key "endpoint_url=$KES_SERVER alias=other description=Mine"
