#!/usr/bin/env bash
# Starts servers together with a sealed OpenBao, and unseals it after SECONDS: power-failure.sh SECONDS
# check-start-order.sh runs this script inside a minimal Debian system.
set -euo pipefail
cd /release
# shellcheck source=cluster-tests/rigs/packages/follow-manual.sh
. ./follow-manual.sh

# Client port of each service that needs OpenBao: a single server, a cluster in front of it, and a node that it unseals.
declare -A ports=([kes-single]=7001 [kes-node1]=7011 [kes-node2]=7012 [kes-node3]=7013 [kes-unsealed]=7021)
at() { KES_SERVER=https://127.0.0.1:$1 kes "${@:2}" --insecure; }
http_status() { curl --silent --insecure --output /dev/null --write-out '%{http_code}' "https://127.0.0.1:$1$2"; }
value() { sed -n "s/.*\"$1\": *\"\([^\"]*\)\".*/\1/p"; }

step "OpenBao"
export BAO_ADDR=http://127.0.0.1:8200 HOME=/root
cat >bao.hcl <<'END'
storage "raft" { path = "/release" }
listener "tcp" {
  address     = "127.0.0.1:8200"
  tls_disable = true
}
api_addr     = "http://127.0.0.1:8200"
cluster_addr = "http://127.0.0.1:8201"
END
printf '[Service]\nExecStart=/usr/bin/bao server -config /release/bao.hcl\n' >/etc/systemd/system/bao.service
systemctl start bao
retry 30 curl --silent "$BAO_ADDR/v1/sys/health"
initialized=$(bao operator init -key-shares 1 -key-threshold 1)
unseal_key=$(sed -n 's/^Unseal Key 1: //p' <<<"$initialized")
BAO_TOKEN=$(sed -n 's/^Initial Root Token: //p' <<<"$initialized")
export BAO_TOKEN
bao operator unseal "$unseal_key" >/dev/null
retry 30 bao secrets enable -path kv kv
bao secrets enable transit
bao write -f transit/keys/kes-root >/dev/null
bao auth enable approle
bao policy write kes - <<<'path "*" { capabilities = ["create", "read", "update", "delete", "list"] }'
bao write auth/approle/role/kes token_policies=kes
login="endpoint: '$BAO_ADDR', approle: { id: $(bao read -field role_id auth/approle/role/kes/role-id),"
login+=" secret: $(bao write -f -field secret_id auth/approle/role/kes/secret-id) }"

step "the services"
sh postinstall.sh
sudo -u kes kes identity new --key /etc/kes/server.key --cert /etc/kes/server.crt --ip 127.0.0.1 >/dev/null
KES_API_KEY=$(kes identity)
export KES_API_KEY
# Writes a configuration that ends with standard input.
configure() { # FILE PORT
    cat >"$1" <<END
address: 127.0.0.1:$2
admin: { identity: $(kes identity of "$KES_API_KEY") }
tls: { key: /etc/kes/server.key, cert: /etc/kes/server.crt }
api: { /v1/live: { skip_auth: true }, /v1/ready: { skip_auth: true } }
$(cat)
END
}
cluster() { # NAME PORT
    printf 'cluster:\n  name: %s\n  path: /var/lib/kes/%s\n  address: 127.0.0.1:%s\n  advertise: 127.0.0.1:%s\n' "$1" "$1" "$2" "$2"
}
configure /etc/kes/kes-single.yml 7001 <<<"keystore: { vault: { $login, prefix: single } }"
sudo -u kes kes cluster root-key new --out /etc/kes/shared.key
for node in 1 2 3; do
    configure "/etc/kes/kes-node$node.yml" "701$node" <<END
keystore: { vault: { $login, prefix: cluster } }
$(cluster "node$node" "711$node")
  root_key: { file: /etc/kes/shared.key }
  members: { node1: '127.0.0.1:7111', node2: '127.0.0.1:7112', node3: '127.0.0.1:7113' }
END
done
configure /etc/kes/kes-unsealed.yml 7021 <<END
$(cluster unsealed 7121)
  members: { unsealed: '127.0.0.1:7121' }
  root_key: { file: /etc/kes/wrapped.key, unseal: { bao: { vault: { $login, transit: { key: kes-root } } } } }
END
kes cluster root-key new --config /etc/kes/kes-unsealed.yml --out /etc/kes/wrapped.key
for unit in "${!ports[@]}"; do
    sed "s|/etc/kes/config.yml|/etc/kes/$unit.yml|" /usr/lib/systemd/system/kes.service >"/etc/systemd/system/$unit.service"
done

step "SoftHSM, as in the manual"
configure /etc/kes/config.yml 7373 <<END
$(cluster hsm 7374)
  members: { hsm: '127.0.0.1:7374' }
$(commands auto-unseal.md "Hardware security modules" yaml | sed 1d)
END
kes cluster root-key new --out root.key
commands auto-unseal.md "Hardware security modules" >hsm.sh
KES_HSM_PIN=user1234 SO_PIN=officer5678 bash -euo pipefail hsm.sh

step "the first start"
systemctl start kes "${!ports[@]}"
declare -A data_keys
for port in 7373 "${ports[@]}"; do
    retry 60 at "$port" key create "key-$port"
    data_keys[$port]=$(at "$port" key dek "key-$port")
done
decrypts() { # PORT
    [ "$(at "$1" key decrypt "key-$1" "$(value ciphertext <<<"${data_keys[$1]}")" | value plaintext)" \
        = "$(value plaintext <<<"${data_keys[$1]}")" ]
}

step "all processes are killed, and start at the same time"
systemctl kill --signal KILL bao kes "${!ports[@]}"
systemctl stop bao kes "${!ports[@]}"
systemctl start bao kes "${!ports[@]}"
retry 10 decrypts 7373
echo "the node with SoftHSM serves"
sleep "$1"
for unit in "${!ports[@]}"; do
    port=${ports[$unit]}
    state="$(http_status "$port" /v1/live) $(http_status "$port" /v1/ready) $(systemctl show -P NRestarts "$unit")"
    echo "$unit: live, ready, restarts: $state: $(at "$port" status --check ready 2>&1)"
    [ "$state" = "200 503 0" ] || fail "$unit is not waiting"
done

step "OpenBao is unsealed after $1 s"
bao operator unseal "$unseal_key" >/dev/null
retry 60 curl --silent --fail "$BAO_ADDR/v1/sys/health"
began=${EPOCHREALTIME/./}
for unit in "${!ports[@]}"; do
    retry 10 decrypts "${ports[$unit]}"
    milliseconds=$(((${EPOCHREALTIME/./} - began) / 1000))
    echo "$unit serves after at most $milliseconds ms"
    [ "$milliseconds" -le 10000 ] || fail "$unit is too late"
done
step "all of it works"
