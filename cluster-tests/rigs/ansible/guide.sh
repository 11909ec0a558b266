#!/usr/bin/env bash
# Follows the pages "Production", "Run it" and "Restore" of the guide, on hosts with the real systemd, sshd and packages. Four of
# the hosts run a distributed MinIO that already has data. Needs root, and absolute paths.
#
#     cluster-tests/rigs/ansible/guide.sh KES MINIO MC
set -euo pipefail
cd "$(dirname "$0")/../../.."
. cluster-tests/rigs/common/manual-blocks.sh
. cluster-tests/rigs/ansible/hosts.sh
. "$root/cluster-tests/rigs/ansible/follow.sh"
. "$root/cluster-tests/rigs/ansible/minio.sh"
: "${KES_ISOLATED:?}"
kes=$1 minio=$2 package=keswick.deb
production=guide/production.md
ln -s "$kes" bin/kes
ln -s "$3" bin/mc

installation() {
    # shellcheck disable=SC2119 # This MinIO needs no further variables.
    start_minio_hosts
    for number in 1 2 3 6; do boot $number; done

    # The real script compiles the program, and needs the network. The suite `own-packages` runs it.
    mkdir -p keswick/{scripts,target/packages}
    pack "$kes" built.deb
    echo 'cp built.deb keswick/target/packages/keswick.deb' | install /dev/stdin keswick/scripts/packages.sh
    follows $production '1. Install' 1
    dpkg-deb --extract keswick.deb unpacked

    # A spare host stands in for the reader's machine. It has no mirror from which to get Ansible.
    boot_offline 9
    cp keswick.deb host9/root/home/admin
    host=9 edit='s/ ansible-core//' follows $production '1. Install' 2
    on 9 kes --version
    destroy 9

    unset MC_HOST_store
    input=$'admin\ntest-password\n' edit=s/https/http/ follows $production '1. Install' 3
}

production() {
    start_client
    follows $production '2. Write the files'
    shows 'deploy.yml -e kes_package=FILE -e kes_restart_store=true'
    follows $production '3. Deploy'
    shows 'To undo this switch'
    ! search 'Warning:.*:7373' -- last.log || fail "a host cannot use all nodes"
    is_plain old || fail "the search misses plain text"
    check_minio

    follows $production '4. Check the result' 1
    as_admin
    follows $production '4. Check the result' 2
    shows '^No problems found'
    shows 'key server at https://127.0.0.1:7370'
    shows '^note .*plain text in'
    prints minio-default mc encrypt info store/invoices
    follows $production '4. Check the result' 3
    shows '^No problems found'
    shows '^Object stores +1 of 1 passed'
    follows operate/backup.md 'The recovery key'
    shows '^  Keys +1$'

    retry 60 upload new
    prints 'SSE-KMS.*minio-default' mc stat store/invoices/new

    step "the sidecar starts again with a host"
    on 24 sync
    power_off 24 && power_on 24
    MC_HOST_store=http://alice:alice-secret@10.77.0.124:9000 retry 120 mc cat store/invoices/new
}

routine() {
    follows guide/run.md 'Each morning'
    sed -i 's/size: 900MiB/size: 5GiB/' kes-cluster/node?/config.yml
    follows guide/run.md 'Change a setting'
    grep -q 'size: 5GiB' host3/root/etc/kes/config.yml

    destroy 3
    reads new
    boot 3
    follows guide/run.md 'Replace a node'
    # The package is the same, and the inventory has the groups. stores.sh follows this section with two releases.
    blocks guide/run.md Upgrade yaml >/dev/null
    follows guide/run.md Upgrade
    follows guide/run.md 'Renew certificates'
    reads old new
}

# A client of the team, with the APIs of Vault and AWS.
team() ( # PATH JSON | AWS-ACTION JSON
    # shellcheck source=/dev/null
    cd team && . ./env
    # shellcheck source=/dev/null
    set -a && . ./aws.env
    local request=(-H "X-Vault-Token: $VAULT_TOKEN" "$VAULT_ADDR/v1/transit/$1")
    [[ $1 == */* ]] || request=(--aws-sigv4 "aws:amz:$AWS_REGION:kms" --user "$AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY"
        -H "X-Amz-Target: TrentService.$1" -H 'Content-Type: application/x-amz-json-1.1' "$VAULT_ADDR")
    curl -sS --fail-with-body --cacert servers.crt --data "$2" "${request[@]}"
)

# Changes the directory in each way that a restore must know of. No step makes a copy of it.
changes() {
    follows guide/access.md '1. Create a key and grant access'
    follows guide/access.md '3. Turn on the APIs of Vault and AWS'
    mv billing-access team
    team encrypt/billing-invoices '{"plaintext": "aGVsbG8="}' | jq .data >vault.json
    team Encrypt '{"KeyId": "billing-invoices", "Plaintext": "aGVsbG8="}' | jq '{CiphertextBlob}' >aws.json

    step "a colleague gets the directory, and adds a member"
    mkdir colleague
    kes init --from host6/root/var/lib/kes-backup --recovery-key stored.key --running colleague/kes-cluster
    boot 4
    kes cluster add --directory colleague/kes-cluster --files-only --host 10.77.0.14 node4 >/dev/null
    directory=colleague/kes-cluster succeeds deploy -e kes_package=$package

    step "each playbook refuses the first copy"
    kes cluster root-key new --out refused.key
    sha256sum kes-cluster/*.json {kes-cluster/node?,host?/root/etc/kes}/* >before
    for name in deploy upgrade rotate-root-key; do
        stops_with 'is outdated: another copy' $name -e "kes_package=$package kes_new_root_key=refused.key"
    done
    sha256sum --check --quiet before
    mv kes-cluster/admin.apikey . && rm -r kes-cluster {minio,backup}-access
    kes init --from host6/root/var/lib/kes-backup --recovery-key stored.key --running
    mv admin.apikey kes-cluster && as_admin

    step "a new root key waits for the backup machine"
    power_off 6
    stops_with 'the backup folder lacks root key' rotate-root-key -e kes_new_root_key=refused.key --timeout 2
    ! search -qF -f refused.key -- host?/root/etc/kes/root.key || fail "a node has a key that the backup lacks"
    power_on 6

    step "another recovery key, and a rotation"
    mv stored.key former.key && new_recovery_key
    follows operate/root-key.md 'Rotate the root key'
    kes key rotate minio-default
    retry 60 upload rotated
    retry 240 prints 'with all keys' kes overview
    prints '^Members +4 of 4 ready' kes overview
    follows operate/backup.md 'The recovery key'
    rejects 'does not open the latest' kes backup --check host6/root/var/lib/kes-backup --recovery-key former.key

    step "Debian's age and tar open the file, and no host has the recipient"
    mkdir opened
    age -d -i stored.key "$(printf '%s\n' host6/root/var/lib/kes-backup/*.directory.age | tail -n 1)" | tar -xC opened
    diff -r {.,opened}/kes-cluster/node4
    ! search -q -s -F "$(age-keygen -y stored.key)" -- host*/upper opened all.log || fail "the recipient has left the directory"
}

restore() {
    for number in 1 2 3 4; do destroy $number && boot $number; done
    rm -r kes-cluster {minio,backup}-access colleague opened {new,refused,former}.key mnt
    unset KES_SERVER KES_CA_FILE KES_API_KEY

    follows guide/restore.md '2. Fetch the backup'
    follows guide/restore.md '3. Write the files of the nodes'
    follows guide/restore.md '4. Restore the snapshot'
    [ "$(pids_of minio kes-sidecar@minio | sort -u | xargs)" = 0 ] || fail "MinIO still runs"
    follows guide/restore.md '5. Check the access'
    as_admin

    follows guide/restore.md '6. Start MinIO'
    shows '^No problems found'
    MC_HOST_store=http://alice:alice-secret@10.77.0.123:9000 reads old new rotated
    prints aGVsbG8= team decrypt/billing-invoices @../vault.json
    prints aGVsbG8= team Decrypt @../aws.json
    on 6 systemctl start kes-backup
    follows operate/backup.md 'The recovery key'
    kes overview
}

for part in installation production routine changes restore; do
    step $part
    $part
done

step "every block was followed"
awk '/^ *```/ { in_block = !in_block; code = in_block && $1 != "```text"; indent = index($0, "`"); next }
    code { print substr($0, indent) }' "$root"/src/docs/guide/{production,run,restore}.md >wanted
! search -vxF -f followed -- wanted || fail "nothing has followed these lines"
count() { awk '/^```sh/, /^```$/' "$root/src/docs/$1" | grep -c '^[^ `]'; } # PAGE
[ "$(count $production)" -le 11 ] && [ "$(count guide/restore.md)" -le 7 ] || fail "the guide has too many commands"
step "all of it works"
