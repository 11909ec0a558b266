#!/bin/sh
# Generates the files that must be unique to each cluster started from docker-compose.yml: the root key, a server
# certificate, the client identities, and the configuration that refers to them.
#
# Runs before every start of the nodes. Existing secrets are kept, because a new root key couldn't decrypt the keys that
# the nodes have stored. Each folder is a volume that one kind of container mounts.
set -eu
umask 077
secrets=${KES_SECRETS:-/secrets}
cd "$secrets"

# With the argument `default-key`, the script runs after the start of the nodes, and creates MinIO's default key. It does
# so only once: a second key of that name could not decrypt MinIO's data.
if [ "${1:-}" = default-key ]; then
    [ ! -f minio/has-default-key ] || exit 0
    kes key create --if-missing minio-default
    kes key edit --deletion-allowed false minio-default
    exec touch minio/has-default-key
fi

# Creates a private key and a certificate unless both exist. The certificate lasts 10 years: nothing renews it.
identity() { # NAME FOLDER [OPTION...]
    name=$1 folder=$2
    shift 2
    [ -f "$folder/$name.key" ] && [ -f "$folder/$name.crt" ] || kes identity new --key "$folder/$name.key" --cert "$folder/$name.crt" \
        --expiry 87600h --force "$@" >/dev/null
}

[ -f node/root.key ] || kes cluster root-key new --out node/root.key >/dev/null
identity server node --p256 --ip 127.0.0.1 --dns localhost --dns node1 --dns node2 --dns node3
identity health node
identity admin admin
identity kes minio
for folder in admin minio; do
    cp node/server.crt "$folder/server.crt"
done
if [ ! -f minio/config.env ]; then
    password=$(od -An -N24 -tx1 /dev/urandom | tr -d ' \n')
    printf 'MINIO_ROOT_USER=admin\nMINIO_ROOT_PASSWORD=%s\n' "$password" >minio/config.env.new
    mv minio/config.env.new minio/config.env
fi
# shellcheck source=/dev/null
. minio/config.env
echo "MC_HOST_store=http://$MINIO_ROOT_USER:$MINIO_ROOT_PASSWORD@localhost:9000" >minio/mc.env

# All nodes share one configuration file. Compose passes each node its name in KES_NODE.
admin=$(kes identity of admin/admin.crt)
health=$(kes identity of node/health.crt)
minio=$(kes identity of minio/kes.crt)
cat >node/config.yml.new <<YAML
version: v1
address: 0.0.0.0:7373
admin:
  identity: $admin
tls:
  key: /etc/kes/server.key
  cert: /etc/kes/server.crt
policy:
  health:
    allow:
    - /v1/ready
    identities:
    - $health
  minio:
    allow:
    - /v1/key/create/minio*
    - /v1/key/generate/minio*
    - /v1/key/decrypt/minio*
    - /v1/key/describe/minio*
    - /v1/key/hmac/minio*
    - /v1/key/list/*
    - /v1/key/list/minio-default
    - /v1/status
    - /v1/metrics
    - /v1/api
    deny:
    - /v1/key/create/minio-default
    identities:
    - $minio
audit:
  mode: best-effort
  file:
    path: /var/lib/kes/audit.jsonl
    keep:
      size: 900MiB
cluster:
  name: \${KES_NODE}
  address: 0.0.0.0:7374
  path: /var/lib/kes/data
  root_key:
    file: /etc/kes/root.key
  members:
    node1: node1:7374
    node2: node2:7374
    node3: node3:7374
YAML
mv node/config.yml.new node/config.yml
