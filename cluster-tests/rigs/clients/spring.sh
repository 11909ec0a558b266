#!/usr/bin/env bash
# Runs a Spring Vault application and OpenBao's agent across three lifetimes of their login tokens. Needs Java.
# Usage: cluster-tests/rigs/clients/spring.sh KES CLIENTS
set -euo pipefail
# shellcheck source=cluster-tests/rigs/clients/steps.sh
. "$(dirname "$0")/steps.sh"

base64url() { basenc --base64url --wrap 0 | tr -d =; }
openssl genrsa -out issuer.key 2048
openssl pkey -in issuer.key -pubout -out nodes/issuer.pem
claims="{\"iss\": \"test\", \"aud\": \"kms\", \"sub\": \"app\", \"exp\": $((EPOCHSECONDS + 3600))}"
signed=$(base64url <<<'{"alg": "RS256"}').$(base64url <<<"$claims")
printf %s "$signed.$(printf %s "$signed" | openssl dgst -sha256 -sign issuer.key | base64url)" >app.jwt

"$kes" cluster root-key new --out nodes/token.key
"$kes" key create k
"$kes" policy create app - <<<'{"allow": ["/v1/key/encrypt/k", "/v1/key/decrypt/k"]}'
DEV_CLUSTER_CONFIG='transit:
  enabled: true
  token_secrets: [token.key]
  login:
    jwt: {issuer: test, public_keys: [issuer.pem], roles: {app: {audience: kms, subject: app, policy: app, ttl: 15s}}}
'
start_cluster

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

daemon spring java -cp "$clients/spring/*" "$here/spring/App.java" app.jwt 50
while kill -0 "${daemons[spring]}" 2>/dev/null; do prints vault:v1: through_agent && sleep 0.2; done
wait "${daemons[spring]}"
tail -n 1 spring.log
echo "the agent has logged in $(grep -c 'authentication successful' agent.log) times"
