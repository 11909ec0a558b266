#!/usr/bin/env bash
# Moves 500 keys and the SOPS files of two mounts from an OpenBao that allows 50 requests a second.
# Usage: cluster-tests/rigs/clients/two-mounts.sh KES CLIENTS
set -euo pipefail
# shellcheck source=cluster-tests/rigs/clients/steps.sh
. "$(dirname "$0")/steps.sh"

source=http://127.0.0.1:8200
at_source() { client env VAULT_ADDR=$source VAULT_TOKEN=root "$@"; }
DEV_CLUSTER_CONFIG='transit: {enabled: true, mount: [transit, sops]}'
start_cluster
start_openbao "$(client which bao)" 8200
echo "card: $secret" >plain.yaml
for mount in transit sops; do
    wait_for at_source bao secrets enable -path=$mount transit
    client curl --silent --fail --fail-early -H 'X-Vault-Token: root' -d '{}' "$source/v1/$mount/keys/$mount-[1-250]" >/dev/null
    at_source sops encrypt --hc-vault-transit="$source/v1/$mount/keys/$mount-1" plain.yaml >$mount.yaml
done
at_source bao write sys/quotas/rate-limit/all rate=50

SECONDS=0
prints '^Keys: 500 copied$' "$kes" key import-vault --from $source --token-file <(echo root) --mount transit --mount sops --make-exportable
echo "the copy took $SECONDS s"
stop "$openbao"
for mount in transit sops; do
    sed -i "s|$source|$KES_SERVER|" $mount.yaml
    prints "$secret" client sops decrypt $mount.yaml
done
