#!/usr/bin/env bash
# Runs a Spring Vault application, OpenBao's agent and RustFS's key service across three lifetimes of their login tokens.
# Usage: cluster-tests/rigs/clients/spring.sh KES CLIENTS [TTL]
# TTL is in seconds. RustFS runs only from 80 s, which it needs. Needs Java.
set -euo pipefail
# shellcheck source=cluster-tests/rigs/clients/steps.sh
. "$(dirname "$0")/steps.sh"
ttl=${3:-15}

base64url() { basenc --base64url --wrap 0 | tr -d =; }
openssl genrsa -out issuer.key 2048
openssl pkey -in issuer.key -pubout -out nodes/issuer.pem
claims="{\"iss\": \"test\", \"aud\": \"kms\", \"sub\": \"app\", \"exp\": $((EPOCHSECONDS + 3600))}"
signed=$(base64url <<<'{"alg": "RS256"}').$(base64url <<<"$claims")
printf %s "$signed.$(printf %s "$signed" | openssl dgst -sha256 -sign issuer.key | base64url)" >app.jwt

"$kes" cluster root-key new --out nodes/token.key
"$kes" key create k
DEV_CLUSTER_CONFIG="transit:
  enabled: true
  kv_mount: secret
  token_secrets: [token.key]
  login:
    jwt: {issuer: test, public_keys: [issuer.pem], roles: {app: {audience: kms, subject: app, policy: app, ttl: ${ttl}s}}}
"
start_cluster
wait_for "$kes" access grant app --preset rustfs --keys 'k,rustfs*' --kv 'secret/rustfs/*' >/dev/null

cat >agent.hcl <<END
auto_auth {
  method "jwt" { config = { role = "app", path = "app.jwt", remove_jwt_after_reading = false } }
}
api_proxy { use_auto_auth_token = "force" }
listener "tcp" { address = "127.0.0.1:8100", tls_disable = true }
END
daemon agent env -u VAULT_TOKEN bao agent -config=agent.hcl
through_agent() { client curl --silent --fail-with-body -d '{"plaintext": "aGk="}' http://127.0.0.1:8100/v1/transit/encrypt/k; }
wait_for through_agent >/dev/null

daemon spring java -cp "$clients/spring/*" "$here/spring/App.java" app.jwt $((3 * ttl + 5))
is_running() { kill -0 "${daemons[spring]}" 2>/dev/null; }
if [ "$ttl" -ge 80 ]; then
    { echo create rustfs-default && while is_running; do printf '%s object\n' generate decrypt && sleep 0.2; done; } |
        client env -i RUSTFS_KMS_BACKEND=vault-transit RUSTFS_KMS_DEFAULT_KEY_ID=rustfs-default RUSTFS_KMS_VAULT_ADDRESS="$(node_url 2)" \
            RUSTFS_KMS_VAULT_CA_CERT="$SSL_CERT_FILE" RUSTFS_KMS_VAULT_KUBERNETES_{ROLE=app,MOUNT=jwt,JWT_PATH="$PWD/app.jwt"} \
            "$clients/rustfs-client" >rustfs.out &
    rustfs=$!
fi
while is_running; do prints vault:v1: through_agent && sleep 0.2; done
if [ "$ttl" -ge 80 ]; then
    wait "$rustfs"
    echo "RustFS has made $(wc -l <rustfs.out) calls"
fi
wait "${daemons[spring]}"
tail -n 1 spring.log
echo "the agent has logged in $(grep -c 'authentication successful' agent.log) times"
