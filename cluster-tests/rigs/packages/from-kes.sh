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
: "${KES_ISOLATED:?}"
page=guide/from-minio-kes.md package=keswick.deb switch='3. Switch MinIO to the cluster'
minio=$2 minio_disk=host21/root
ln -s "$1" bin/kes
ln -s "$3" bin/mc
ln -s "$4" bin/vault
pack "$1" $package
dpkg-deb --extract $package unpacked

shows() { grep -Eq -- "$1" last.log || fail "the output lacks '$1': $(tail -n 30 last.log)"; }
upload() { echo "confidential $1" | mc pipe --quiet "store/invoices/$1"; }
reads() { for name; do prints "confidential $name" mc cat "store/invoices/$name"; done; }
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
    boot 21
    ip -n host21 link set lo up
    install "$minio" $minio_disk/usr/local/bin/minio
    install -m 0644 old.crt $package $minio_disk/srv
    on 21 dpkg --install /srv/$package >/dev/null
    printf '%s\n' MINIO_{UPDATE,BROWSER,CALLHOME_ENABLE}=off MINIO_ROOT_USER=admin MINIO_ROOT_PASSWORD=test-password \
        MINIO_KMS_KES_{ENDPOINT=https://10.77.0.1:7373,CAPATH=/srv/old.crt,KEY_NAME=minio-key,"API_KEY=$(cat old-minio.apikey)"} \
        MINIO_KMS_AUTO_ENCRYPTION=on >$minio_disk/etc/default/minio
    cat >$minio_disk/usr/lib/systemd/system/minio.service <<'END'
[Service]
User=minio-user
StateDirectory=minio
EnvironmentFile=/etc/default/minio
ExecStart=/usr/local/bin/minio server /var/lib/minio/disk
END
    on 21 useradd --system --home-dir /var/lib/minio minio-user
    on 21 systemctl daemon-reload
    on 21 systemctl start minio

    export MC_HOST_store=http://admin:test-password@10.77.0.121:9000
    retry 120 mc mb --ignore-existing store/invoices
    retry 60 upload old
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
    cp -R minio-access $minio_disk/home/admin
    on 21 chown -R admin /home/admin/minio-access
    host=21 follows $page "$switch" 3

    sed -i 's/^MINIO_KMS_KES_/#&/' $minio_disk/etc/default/minio
    blocks $page "$switch" properties >>$minio_disk/etc/default/minio
    mkdir $minio_disk/etc/systemd/system/minio.service.d
    blocks $page "$switch" ini >$minio_disk/etc/systemd/system/minio.service.d/override.conf
    on 21 systemctl daemon-reload
    host=21 follows $page "$switch" 4

    follows $page "$switch" 5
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
    follows $page '5. Disconnect Vault'
    shows '^No problems found'

    # Restart all programs without Vault, so that no key comes from a cache.
    kill "$vault"
    for number in 1 2 3; do on $number systemctl restart kes; done
    kes cluster status --wait
    on 21 systemctl restart kes-sidecar@minio minio
    retry 120 upload moved
    reads old switched moved
}

backup() {
    has_the_key() { follow "$page" '6. Set up the backup' 3 && grep -Eq '^  Keys +1$' last.log; }
    follows $page '6. Set up the backup' 1 2
    retry 240 has_the_key || fail "the backup lacks the key: $(cat last.log)"
}

for part in start_vault start_old_kes start_minio cluster connection migration backup; do
    step $part
    $part
done

step "every block was followed"
awk '/^```/ { in_block = !in_block; code = in_block && $1 != "```text"; next } code' "$root/src/docs/$page" >wanted
! grep -vxFf followed wanted || fail "nothing has followed these lines"
step "all of it works"
