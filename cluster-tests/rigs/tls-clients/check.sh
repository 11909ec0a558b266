#!/usr/bin/env bash
# Tests that curl, Go, Java and Python accept the certificates of `kes init` and `kes cert renew` with their default
# checks, and reject them if they trust only another cluster. Needs Go and a JDK 17 or newer; install.sh has the Pythons.
# A client without Ed25519 must reach a node and a sidecar.
# Usage: cluster-tests/rigs/tls-clients/check.sh KES PYTHON...
#
# Each client reads lines of the form `TRUSTED_FILE URL`, and requests each URL on a new connection with the identity in
# the directory `access`. It repeats the line, followed by the HTTP status, or by `untrusted` if it rejects the server's
# certificate. The reason for a rejection goes to standard error. Any other error ends the client.
set -euo pipefail
[ $# -ge 2 ] || { sed -n 's/^# Usage/Usage/p' "$0" >&2 && exit 2; }
[ -n "${KES_ISOLATED:-}" ] || exec "$(dirname "$0")/../../../scripts/testing/isolate.sh" --loopback --caches bash "$0" "$@"
kes=$(realpath "$1")
mapfile -t pythons < <(realpath --canonicalize-missing "${@:2}")
cd "$(dirname "$0")/../../.."
sources=$PWD/cluster-tests/rigs/tls-clients
. cluster-tests/rigs/common/local-nodes.sh

curl_client() {
    local trusted url result
    while read -r trusted url; do
        # Exit code 60 means that curl can't verify the server's certificate.
        result=$(client curl --silent --show-error --cacert "$trusted" --key access/client.key --cert access/client.crt \
            --output response --write-out '%{http_code}' "$url") || { [ $? = 60 ] && result=untrusted; } || return
        echo "$trusted $url $result"
    done
}
check_client() { # NAME COMMAND...
    cut -d ' ' -f 1,2 expected | "${@:2}" 2>client.log | diff expected - || fail "$1 has unexpected results"
    echo "$1: $(grep -c ' 200$' expected) accepted, $(grep -c ' untrusted$' expected) rejected"
}
# Connects each client to node1, trusting one file at a time.
check_clients() { # [ADDITIONAL_TRUSTED_FILE]...
    local url trusted python
    for url in https://{127.0.0.1,localhost}:7373/v1/status; do
        for trusted in kes-cluster/{servers,node1/server,node2/server}.crt "$@"; do echo "$trusted $url 200"; done
        echo "other-cluster/servers.crt $url untrusted"
    done >expected
    check_client curl curl_client
    check_client Go client ./go-client
    # The optimizing compiler would only use processor time in such a short run.
    check_client Java client java -XX:TieredStopAtLevel=1 Client
    for python in "${pythons[@]}"; do check_client "${python##*/}" client "$python" "$sources/client.py"; done
}

step "clients"
for program in curl java "${pythons[@]}"; do "$program" --version | sed -n 1p; done
go version
go build -o go-client "$sources/client.go"
javac -Xlint:all -Werror -d . "$sources/Client.java"

step "a new cluster"
client "$kes" init --nodes 3 >/dev/null
client "$kes" init other-cluster >/dev/null
cp -r kes-cluster initial
start_nodes 1 2 3
admin access grant clients --preset monitor --out access --server "$(address 1)" >/dev/null
openssl pkcs12 -export -inkey access/client.key -in access/client.crt -passout pass:test-password -out access/client.p12
check_clients

step "a client without Ed25519"
admin access grant store --keys 'store-*' --sidecar >/dev/null
start sidecar "$kes" sidecar store-access
# These are the default signature algorithms of BoringSSL, and thus of Envoy.
connects_without_ed25519() { # ADDRESS TRUSTED_FILE
    client openssl s_client -connect "$1" -CAfile "$2" -verify_return_error -verify_ip 127.0.0.1 -brief </dev/null 2>&1 \
        -sigalgs ecdsa_secp256r1_sha256:ecdsa_secp384r1_sha384:rsa_pss_rsae_sha256:rsa_pss_rsae_sha384:rsa_pkcs1_sha256
}
retry 120 mentions 'Verification: OK' connects_without_ed25519 "$(address 1)" kes-cluster/servers.crt
retry 120 mentions 'Verification: OK' connects_without_ed25519 127.0.0.1:7370 store-access/sidecar.crt
shut_down sidecar

step "after a renewal, also with the files from before it"
renew >/dev/null
check_clients initial/{servers,node1/server,node2/server}.crt

step "two authorities, and certificates from the old one"
admin cert renew --new-authority >/dev/null
[ "$(grep -c 'BEGIN CERTIFICATE' kes-cluster/servers.crt)" = 2 ] || fail "servers.crt does not have two authorities"
sha256sum kes-cluster/servers.crt >authorities
check_clients

step "two authorities, and certificates from the new one"
renew --switch >/dev/null
sha256sum --check --quiet authorities
check_clients
