#!/usr/bin/env bash
# Runs the manual's configurations of HAProxy and nginx in front of three nodes, of which two fail. Needs both programs.
# Usage: cluster-tests/rigs/clients/load-balancers.sh KES
# No client is installed in a folder.
set -- "${1:?name the program}" /
set -euo pipefail
# shellcheck source=cluster-tests/rigs/clients/steps.sh
. "$(dirname "$0")/steps.sh"
# shellcheck source=cluster-tests/rigs/common/manual-blocks.sh
. "$here/../common/manual-blocks.sh"

from_manual() { # SECTION LANGUAGE
    commands "$checkout/src/docs/deploy/load-balancers.md" "$@" | sed "
        s/node1.example.org:7373/127.0.0.1:$first/; s/node2.example.org:7373/127.0.0.1:$((first + 10))/
        s/node3.example.org:7373/127.0.0.1:$((first + 20))/; s/kms.example.org/localhost/
        s|/etc/[a-z]*/[a-z]*[.]crt|$SSL_CERT_FILE|; s|/etc/nginx/kms.key|$work/nodes/server.key|"
}
request() { client curl --silent --fail-with-body --max-time 20 --cacert "$SSL_CERT_FILE" "$@"; }
transit() { request -H "X-Vault-Token: $KES_API_KEY" -d "$3" "https://localhost:$1/v1/transit/$2/k"; } # PORT OPERATION BODY
aws_encrypt() { # PORT
    request --aws-sigv4 aws:amz:us-east-1:kms --user "$(aws_credentials | cut -d= -f2- | paste -sd:)" \
        -H 'X-Amz-Target: TrentService.Encrypt' -H 'Content-Type: application/x-amz-json-1.1' \
        -d '{"KeyId": "k", "Plaintext": "aGk="}' "https://localhost:$1/"
}
start_nginx() { # SED-SCRIPT
    printf 'daemon off; master_process off; pid nginx.pid; error_log stderr; events {} http { access_log off; %s %s\n}' \
        "$(printf '%s_temp_path .; ' client_body proxy fastcgi uwsgi scgi)" "$(from_manual nginx nginx | sed "$1")" >nginx.conf
    daemon nginx nginx -p "$work" -e stderr -c nginx.conf -g "user $(id -un);"
    wait_for is_listening 8200
}

DEV_CLUSTER_CONFIG=$'  without_quorum: decrypt\n  stale_reads: 2s\n'$DEV_CLUSTER_CONFIG$(from_manual HAProxy yaml)
start_cluster
"$kes" key create k

step "nginx without the Host header"
start_nginx '/header Host/d'
rejects 'Host header' aws_encrypt 8200

step "all APIs"
start_nginx ''
from_manual HAProxy haproxy >haproxy.cfg
daemon haproxy haproxy -db -n 100 -f haproxy.cfg
wait_for "$kes" key dek --server localhost:7373 k >/dev/null
for port in 7373 8200; do
    prints CiphertextBlob aws_encrypt $port
    encrypted=$(transit $port encrypt '{"plaintext": "aGk="}' | jq -c .data)
done

step "two of three nodes are lost"
kill_node 1
kill_node 2
wait_for rejects 'decrypt' "$kes" status --check ready --server "$(node_url 3)"
wait_for prints '^2$' grep -c 'is DOWN' haproxy.log
# Continue for longer than HAProxy would need to drop the last node.
end=$((SECONDS + 8))
while [ "$SECONDS" -lt "$end" ]; do
    for port in 7373 8200; do prints aGk= transit $port decrypt "$encrypted"; done
    sleep 0.2
done
prints '^2$' grep -c 'is DOWN' haproxy.log
