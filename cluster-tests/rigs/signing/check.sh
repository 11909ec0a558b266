#!/usr/bin/env bash
# Runs the examples of use/signing.md on three nodes, and every type of key with hvac and boto3. The clients have no route to
# another machine, so cosign would fail if it needed a transparency log.
#
#     cluster-tests/rigs/signing/check.sh KES OPENBAO
set -euo pipefail
kes=$(realpath "${1:?name the program}") bao=$(realpath "${2:?name the program of OpenBao}")
cd "$(dirname "$0")/../../.."
. cluster-tests/rigs/signing/install.sh
[ -n "${KES_ISOLATED:-}" ] || exec scripts/testing/isolate.sh --loopback --caches cluster-tests/rigs/signing/check.sh "$kes" "$bao"
PATH=$PATH:/usr/sbin:/sbin
routes=$(ip -4 route && ip -6 route show default)
[ -z "$routes" ] || { echo "$0 must run in scripts/testing/isolate.sh --loopback" >&2 && exit 1; }
. cluster-tests/rigs/common/manual-blocks.sh
DEV_CLUSTER_CONFIG=$'transit:\n  enabled: true\naws_kms:\n  enabled: true\n'
. cluster-tests/rigs/clients/cluster.sh
cd "$work"
mkdir bin
ln -s "$kes" bin/kes
wait_for prints '^ *Level *[5-9]' "$kes" cluster status

leader=$("$kes" cluster status | awk '$2 == "leader" { print substr($1, 5) }')
KES_SERVER=$(node_url $((leader % 3 + 1)))
credentials=$(aws_credentials)
# shellcheck disable=SC2086,SC2163 # Each line is an assignment.
export $credentials
export HOME=$work PATH=$work/bin:$signing_tools/bin:$cosign_directory:$PATH REQUESTS_CA_BUNDLE=$SSL_CERT_FILE \
    VAULT_ADDR=$KES_SERVER VAULT_TOKEN=$KES_API_KEY VAULT_CACERT=$SSL_CERT_FILE \
    AWS_ENDPOINT_URL=$KES_SERVER AWS_CA_BUNDLE=$SSL_CERT_FILE AWS_REGION=eu-west-1 AWS_EC2_METADATA_DISABLED=true
page=$checkout/src/docs/use/signing.md
follow() { timeout 300 bash -euo pipefail -c "$(commands "$page" "$1" sh "$2")"; } # TITLE NUMBER
head -c 3000000 /dev/urandom >release.tar

step "the command line and OpenSSL"
follow 'Sign a file' 1
prints 'Verified OK' follow 'Sign a file' 2
follow 'Give an application access' 1 >/dev/null
prints 'release-job +.*sign' kes access ls
rejects 'not valid' kes key verify --signature release.tar.sig --in release.pub release
rejects 'use --in' kes key sign release release.tar
kes key create --type ed25519 small
rejects 'at most 700 KiB' kes key sign --in release.tar small

step "a JWT"
follow 'Issue a JWT' 1
commands "$page" 'Issue a JWT' python >example.py
prints "'sub': 'my-app'" python example.py

step "every type, with hvac and boto3"
start_openbao "$bao" $((first + 5))
timeout 900 python "$checkout/cluster-tests/rigs/signing/every_type.py" "http://127.0.0.1:$((first + 5))"

step "cosign, with the leader killed after the keys are created"
keys=(hashivault://images "awskms://${KES_SERVER#https://}/alias/charts")
for index in 0 1; do
    KEY=${keys[index]} follow 'Sign with cosign' 1
    mv cosign.pub "$index.pub"
done
kill_node "$leader"
wait_for kes key create --if-missing after-election
for index in 0 1; do
    KEY=${keys[index]} follow 'Sign with cosign' 2
    jq -e '.verificationMaterial.tlogEntries == null' release.bundle >/dev/null
    cosign verify-blob --insecure-ignore-tlog --key "$index.pub" --bundle release.bundle release.tar
    rejects 'verif' cosign verify-blob --insecure-ignore-tlog --key "${keys[index]}" --bundle release.bundle release.pub
    rm release.bundle
done
