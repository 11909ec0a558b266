#!/usr/bin/env bash
# Follows guide/from-minio-kes.md from top to bottom, with Ansible, and on hosts with the real systemd, sshd and packages. A single
# Keswick server stands in for MinIO KES. object-store/move.py adds load, and follows the ways back. Needs root, and absolute paths.
#
#     cluster-tests/rigs/packages/from-kes.sh KES MINIO MC OPENBAO
set -euo pipefail
cd "$(dirname "$0")/../../.."
. cluster-tests/rigs/common/manual-blocks.sh
. cluster-tests/rigs/ansible/hosts.sh
. "$root/cluster-tests/rigs/ansible/follow.sh"
. "$root/cluster-tests/rigs/ansible/minio.sh"
: "${KES_ISOLATED:?}"
page=guide/from-minio-kes.md package=keswick.deb switch='3. Switch MinIO to the cluster'
minio=$2 had_rule=1
ln -s "$1" bin/kes
ln -s "$3" bin/mc
ln -s "$4" bin/vault
pack "$1" $package
dpkg-deb --extract $package unpacked

at_old_kes() { KES_SERVER=https://10.77.0.1:7373 KES_CA_FILE=old.crt KES_API_KEY=$(cat old-admin.apikey) "$@"; }

start_vault() {
    export VAULT_ADDR=http://10.77.0.1:8200 VAULT_TOKEN=root
    vault server -dev -dev-no-store-token -dev-root-token-id=root -dev-listen-address=10.77.0.1:8200 >vault.log 2>&1 &
    vault=$!
    retry 120 prints secret/ vault secrets list

    keystore_block() { commands "$root/src/docs/deploy/keystores.md" 'HashiCorp Vault and OpenBao' "$1"; }
    keystore_block hcl >kes.hcl
    eval "$(keystore_block sh)"
    keystore_block yaml |
        sed "s|https://vault.*|$VAULT_ADDR|; s|\${VAULT_ROLE_ID}|$VAULT_ROLE_ID|; s|\${VAULT_SECRET_ID}|$VAULT_SECRET_ID|" >keystore.yml
}

start_old_kes() {
    kes identity new --key old.key --cert old.crt --ip 10.77.0.1 >/dev/null
    for name in admin minio; do kes identity new --out "old-$name.apikey" >/dev/null; done
    cat - keystore.yml >old.yml <<END
address: 10.77.0.1:7373
admin: { identity: $(kes identity of old-admin.apikey) }
tls: { key: old.key, cert: old.crt }
policy: { minio: { allow: [/v1/key/*, /v1/status], identities: [$(kes identity of old-minio.apikey)] } }
END
    kes server --config old.yml >old-kes.log 2>&1 &
    old_kes=$!
    retry 60 at_old_kes kes key create minio-key
}

start_minio() {
    start_minio_hosts MINIO_KMS_AUTO_ENCRYPTION=on \
        MINIO_KMS_KES_{ENDPOINT=https://10.77.0.1:7373,CAPATH=/srv/old.crt,KEY_NAME=minio-key,"API_KEY=$(cat old-minio.apikey)"}
    start_client
    prints 'SSE-KMS.*minio-key' mc stat store/invoices/old
}

cluster() {
    at_old_kes follows $page '1. Prepare'
    [ ! -s errors.txt ] || fail "$(cat errors.txt)"

    for number in 1 2 3 6; do boot $number; done
    follows $page '2. Start the cluster in front of Vault'
    [ "$(grep -oF "$(jq -r .plaintext dek.json)" last.log | wc -l)" = 2 ] || fail "the cluster has another key"
    as_admin
}

connection() {
    follows $page "$switch" 1
    shows 'invoices: the bucket now has the encryption rule'
    follows $page "$switch" 2

    step "without a data key of KES, and with one that the cluster does not decrypt"
    stops_with 'MinIO uses another KES' deploy -e kes_package=$package -e kes_restart_store=true
    kes key create other && kes key dek other >other.json && kes key rm --yes other
    stops_with 'does not decrypt' deploy -e kes_package=$package -e kes_restart_store=true -e kes_old_data_key=other.json
    [ ! -e host21/root/usr/bin/kes ] || fail "a refused run has changed a host"

    follows $page "$switch" 3
    follows $page "$switch" 4
    shows 'MinIO uses the key server at https://127.0.0.1:7370'
    kill "$old_kes"
    upload switched
}

migration() {
    local leader
    follows $page '4. Move the keys into the cluster' 1
    leader=$(kes cluster status --json | jq -r .leader)
    retry 120 prints ': complete' kes cluster status --server "https://10.77.0.1${leader#node}:7373"
    follows $page '4. Move the keys into the cluster' 2
    grep -qx minio-key moved-keys.txt

    kes cluster status --wait
    sed -i '/^  migrate: true/d; /^keystore:/,$d' kes-cluster/node?/config.yml
    follows $page '5. Disconnect Vault' 1
    shows '^No problems found'

    # Restart all programs without Vault, so that no key comes from a cache.
    kill "$vault"
    for number in 1 2 3; do on $number systemctl restart kes; done
    kes cluster status --wait
    for number in "${minio_hosts[@]}"; do on "$number" systemctl restart --no-block kes-sidecar@minio minio; done
    check_minio
    reads switched
}

backup() {
    has_the_key() { follow operate/backup.md 'The recovery key' && grep -Eq '^  Keys +1$' last.log; }
    retry 240 has_the_key || fail "the backup lacks the key: $(cat last.log)"
}

for part in start_vault start_old_kes start_minio cluster connection migration backup; do
    step $part
    $part
done

step "every block was followed"
awk '/^```/ { in_block = !in_block; code = in_block && $1 != "```text"; next } code' "$root/src/docs/$page" >wanted
! search -vxF -f followed -- wanted || fail "nothing has followed these lines"
step "all of it works"
