#!/usr/bin/env bash
# Tests the AWS KMS API with the `aws` command line.
# Usage: cluster-tests/rigs/clients/aws-cli.sh KES CLIENTS
set -euo pipefail
# shellcheck source=cluster-tests/rigs/clients/steps.sh
. "$(dirname "$0")/steps.sh"

kms() { client aws kms --endpoint-url "$KES_SERVER" --output text "$@"; }
echo "$secret" >plaintext
encrypt() {
    kms encrypt --key-id "$1" --plaintext fileb://plaintext --encryption-context team=shop --query CiphertextBlob | base64 -d >"$2"
}
decrypt() { kms decrypt --ciphertext-blob "fileb://$2" --encryption-context team=shop --query Plaintext | base64 -d; }
rotate() { kms rotate-key-on-demand --key-id "$1"; }
describe() { kms describe-key --key-id "$1" --query "KeyMetadata.$2"; }

step "tutorial"
key=$(kms create-key --description Orders --tags TagKey=team,TagValue=shop --query KeyMetadata.KeyId)
other=$(kms create-key --query KeyMetadata.KeyId)
prints "$key" kms list-keys
kms create-alias --alias-name alias/orders --target-key-id "$key"
prints "alias/orders.*$key" kms list-aliases
prints '^Orders$' describe alias/orders Description
kms update-key-description --key-id "$key" --description "All orders"
prints '^TAGS.team.shop$' kms list-resource-tags --key-id "$key"
kms tag-resource --key-id "$key" --tags TagKey=stage,TagValue=test
kms untag-resource --key-id "$key" --tag-keys team
kms enable-key-rotation --key-id "$key" --rotation-period-in-days 180
prints '^True.180$' kms get-key-rotation-status --key-id "$key" --query '[KeyRotationEnabled,RotationPeriodInDays]'
prints Statement kms get-key-policy --key-id "$key" --policy-name default
prints '^.{43}=$' kms generate-data-key --key-id alias/orders --key-spec AES_256 --query Plaintext
encrypt alias/orders by-alias
kms re-encrypt --ciphertext-blob fileb://by-alias --source-encryption-context team=shop --destination-key-id "$other" \
    --destination-encryption-context team=shop --query CiphertextBlob | base64 -d >moved
rejects InvalidCiphertextException kms decrypt --ciphertext-blob fileb://moved
rejects MultiRegion kms create-key --multi-region

kms schedule-key-deletion --key-id "$other" --pending-window-in-days 7
prints '^PendingDeletion$' describe "$other" KeyState
kms cancel-key-deletion --key-id "$other"
rejects DisabledException decrypt "$other" moved
kms enable-key --key-id "$other"
decrypts "$other" moved

common_steps "$key" "$other" AccessDeniedException encrypt decrypt

step "aliases, tags and descriptions have survived the restart"
prints '^All orders$' describe alias/orders Description
prints '^stage$' kms list-resource-tags --key-id "$key" --query 'Tags[].TagKey'

step "a policy applies to the key that an alias points to"
restricted=$(api_key_for "$key" encrypt)
connect 2 "$restricted"
encrypt alias/orders by-alias
connect 2
kms update-alias --alias-name alias/orders --target-key-id "$other"
prints "^$other\$" describe alias/orders KeyId
decrypts "$key" by-alias
connect 2 "$restricted"
rejects AccessDeniedException encrypt alias/orders denied
connect 2
kms delete-alias --alias-name alias/orders
rejects NotFoundException describe alias/orders KeyId
