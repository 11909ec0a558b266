# Source this file to run three nodes of $kes until the calling script exits. Exports the variables that point the `kes`
# client at the second node. DEV_CLUSTER_CONFIG is appended to the configuration of each node.
. cluster-tests/rigs/common/cluster.sh
second=$(node_url 2)

# Prints the AWS KMS credentials of the admin, or of the client with the API key in `api_key`. Retries, because the key
# they are derived from is created after startup.
aws_credentials() {
    wait_for "$kes" identity aws "$("$kes" identity of "${api_key:-$KES_API_KEY}")"
}

start_cluster
export KES_SERVER=$second

# Rotation needs feature level 2. Aliases, tags and names with dots need level 3.
wait_for prints '^ *Level *[3-9]' "$kes" cluster status
