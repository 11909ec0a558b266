#!/usr/bin/env bash
# Tests both login methods with kube-apiserver as the issuer, and with `bao`, its agent and hvac as clients.
# Usage: cluster-tests/rigs/clients/login.sh KES CLIENTS VERSION
set -euo pipefail
# shellcheck source=cluster-tests/rigs/clients/steps.sh
. "$(dirname "$0")/steps.sh"
version=${3:?name a version from versions.sh}
# shellcheck source=cluster-tests/rigs/clients/api-server.sh
. "$here/api-server.sh"
# shellcheck source=cluster-tests/rigs/common/manual-blocks.sh
. "$here/../common/manual-blocks.sh"
manual=$checkout/src/docs/connect/login.md

start_api_server() {
    daemon api-server "${api_server[@]}"
    wait_for kubectl get --raw /readyz >/dev/null
}
jwt_of() { kubectl -n rook-ceph create token "$@"; }
bao() { client env VAULT_TOKEN="${token:-}" VAULT_MAX_RETRIES=0 bao "$@"; }
log_in() { bao write -field=token "auth/$1/login" role="$2" jwt="$3"; } # MOUNT ROLE JWT
encrypts() { token=$1 prints '^vault:v1:' bao write -field=ciphertext transit/encrypt/ceph-data plaintext=aGk=; }
# Checks the status of a login, and the reason in the log.
login_fails() { # STATUS REASON MOUNT ROLE JWT
    rejects "Code: $1" log_in "${@:3}"
    wait_for grep -q "login failed.*$2" node1.log
}
diagnosis() { "$kes" diagnose --json || true; }

step "accounts, and the configuration of the manual"
start_api_server
kubectl create namespace rook-ceph
for account in rook-ceph-rgw other keswick; do kubectl -n rook-ceph create serviceaccount $account; done
kubectl -n rook-ceph run gateway --image none --overrides '{"spec": {"serviceAccountName": "rook-ceph-rgw"}}'
jwt_of keswick >nodes/reviewer.token
cp certificates/apiserver.crt nodes/kubernetes-ca.pem
"$kes" cluster root-key new --out nodes/token.key
"$kes" key create ceph-data
"$kes" policy create --force ceph - <<<'{"allow": ["/v1/key/encrypt/ceph-*"]}'
DEV_CLUSTER_CONFIG="$(commands "$manual" 'Without the chart' yaml | sed s/kubernetes.example.org/127.0.0.1/)
        short: {namespaces: 'rook-*', service_accounts: '*', audience: kms, policy: ceph, ttl: 15s}
    jwt:
      issuer: https://127.0.0.1:6443
      ca: kubernetes-ca.pem
      token_file: reviewer.token
      roles:
        rgw: {audience: kms, claims: {/kubernetes.io/serviceaccount/name: rook-ceph-rgw}, policy: ceph}
"
start_cluster
of_pod=$(jwt_of rook-ceph-rgw --bound-object-kind Pod --bound-object-name gateway) for_kms=$(jwt_of rook-ceph-rgw --audience kms)

step "the cluster role was forgotten"
login_fails 503 system:auth-delegator kubernetes rgw "$of_pod"
prints 'transit.login.kubernetes: .*system:auth-delegator' diagnosis
kubectl create clusterrolebinding keswick --clusterrole system:auth-delegator --serviceaccount rook-ceph:keswick

step "bao and hvac"
issued=$(wait_for log_in kubernetes rgw "$of_pod")
encrypts "$issued"
encrypts "$(log_in jwt rgw "$for_kms")"
prints '^token_meta_service_account_uid +[0-9a-f-]{36}$' bao write auth/kubernetes/login role=rgw jwt="$of_pod"
prints '^vault:v1:' client python "$here/python/with_hvac.py" log_in ceph-data <<<"$of_pod $for_kms"

step "rejections"
login_fails 403 'audiences.*is invalid' kubernetes rgw "$for_kms"
login_fails 403 "'short'.*audiences.*is invalid" kubernetes short "$of_pod"
login_fails 403 service_accounts kubernetes rgw "$(jwt_of other)"
login_fails 403 malformed kubernetes rgw alice-token
login_fails 403 'invalid bearer token' kubernetes rgw "${of_pod%.*}.${for_kms##*.}"
login_fails 400 'audience of the role' jwt rgw "$of_pod"
login_fails 400 'its claim' jwt rgw "$(jwt_of other --audience kms)"
kubectl -n rook-ceph delete pod gateway
wait_for login_fails 403 'has been invalidated' kubernetes rgw "$of_pod"

step "the agent continues across three token lifetimes and a restart of the nodes"
echo "$for_kms" >agent.jwt
commands "$manual" Clients hcl | sed "s|role = \"rgw\"|role = \"short\", token_path = \"$work/agent.jwt\"|" >agent.hcl
daemon agent env -u VAULT_TOKEN bao agent -config=agent.hcl
through_agent() { client curl --silent --fail-with-body --max-time 20 -d '{"plaintext": "aGk="}' http://127.0.0.1:8100/v1/transit/encrypt/ceph-data; }
use_agent() { # SECONDS
    wait_for through_agent >/dev/null
    local end=$((SECONDS + $1))
    while [ "$SECONDS" -lt "$end" ]; do prints vault:v1: through_agent && sleep 0.2; done
}
use_agent 47
kill_node 1
start_cluster
encrypts "$issued"
use_agent 17
stop "${daemons[agent]}"
echo "the agent has logged in $(grep -c 'authentication successful' agent.log) times"

step "the API server is down"
stop "${daemons[api-server]}"
unset 'daemons[api-server]'
login_fails 503 'issuer is unavailable' kubernetes short "$for_kms"
encrypts "$issued"
encrypts "$(log_in jwt rgw "$for_kms")"

step "the API server returns with another key"
openssl ecparam -name prime256v1 -genkey -noout -out accounts.key
start_api_server
jwt_of keswick >nodes/reviewer.token
encrypts "$(log_in jwt rgw "$(jwt_of rook-ceph-rgw --audience kms)")"
encrypts "$(log_in kubernetes rgw "$(jwt_of rook-ceph-rgw)")"
login_fails 400 'verifies the signature' jwt rgw "$for_kms"
! search -s -F -e "${of_pod##*.}" -e "${for_kms##*.}" -e "$issued" -- nodes || fail "a token was written to a file"
