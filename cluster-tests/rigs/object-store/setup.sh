# Starts three nodes with the policy and API key for an object store, and defines functions that control the
# object store. Source it from the repository root, with the arguments KES MINIO MC.
kes=$(realpath "$1") minio=$(realpath "$2") mc=$(realpath "$3")
. cluster-tests/rigs/common/cluster.sh

KES_SERVER=$(node_url 1),$(node_url 2),$(node_url 3)
export KES_SERVER
start_store() {
    "$minio" server "$work/data" --address "127.0.0.1:$((first + 5))" >>"$work/store.log" 2>&1 &
    # shellcheck disable=SC2034 # The caller uses it.
    store=$!
    retry 120 mc ls kes
}
mc() { "$mc" --config-dir "$work/mc" --quiet "$@"; }

start_cluster
key=$("$kes" identity 2>/dev/null)
# Give the object store the same policy as in the Docker Compose setup.
rules=$(sed -n '/^  minio:/,/identities:/s/^    - \(.*\)/"\1"/p' scripts/docker-init.sh | paste -sd,)
"$kes" policy create minio - <<<"{\"allow\": [$rules]}"
"$kes" policy assign minio "$("$kes" identity of "$key")"

password=$(od -An -N24 -tx1 /dev/urandom | tr -d ' \n')
export MINIO_ROOT_USER=admin MINIO_ROOT_PASSWORD=$password MINIO_BROWSER=off MINIO_UPDATE=off MINIO_CALLHOME_ENABLE=off
export MINIO_KMS_KES_ENDPOINT=$KES_SERVER MINIO_KMS_KES_API_KEY=$key MINIO_KMS_KES_CAPATH=$SSL_CERT_FILE
export MINIO_KMS_KES_KEY_NAME=minio-default MINIO_KMS_AUTO_ENCRYPTION=on MC_HOST_kes="http://admin:$password@127.0.0.1:$((first + 5))"
