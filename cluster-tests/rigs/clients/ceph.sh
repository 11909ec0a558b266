#!/usr/bin/env bash
# Tests the Vault transit API with the object gateway of a small Ceph cluster. Needs root.
# Usage: cluster-tests/rigs/clients/ceph.sh KES CLIENTS sse-s3|sse-kms
set -euo pipefail
# shellcheck source=cluster-tests/rigs/clients/steps.sh
. "$(dirname "$0")/steps.sh"

mode=${3:-}
[[ $mode == sse-s3 || $mode == sse-kms ]] || fail "name a mode: sse-s3 or sse-kms"
# Prefix for commands that run in the Debian system of install.sh, where the working directory appears as /mnt.
debian=(unshare --mount sh -c 'mount --bind . "$0/mnt" && mount --rbind /proc "$0/proc" &&
    exec chroot "$0" env --chdir=/mnt CEPH_CONF=/mnt/ceph.conf "$@"' "$clients/ceph")
in_debian() { client "${debian[@]}" "$@"; }

mkdir run mon osd rgw
monitor="[v2:127.0.0.1:3300,v1:127.0.0.1:6789]" gateway=127.0.0.1:7480
fsid=$(cat /proc/sys/kernel/random/uuid) osd=$(cat /proc/sys/kernel/random/uuid)
cat >base.conf <<END
[global]
fsid = $fsid
mon host = $monitor
public addr = 127.0.0.1
osd pool default size = 1
osd pool default min size = 1
osd pool default pg num = 4
osd crush chooseleaf type = 0
mon allow pool size one = true
mon data avail warn = 1
mon data avail crit = 1
run dir = /mnt/run
log file = /mnt/\$name.log
admin socket = /mnt/run/\$name.asok
pid file = /mnt/run/\$name.pid
keyring = /mnt/keyring
[mon.a]
mon data = /mnt/mon
[osd.0]
osd data = /mnt/osd
osd objectstore = memstore
# The default of Debian is a relative path.
osd class dir = /usr/lib/$(uname -m)-linux-gnu/rados-classes
[client.rgw]
rgw data = /mnt/rgw
rgw frontends = beast endpoint=$gateway
rgw crypt require ssl = false
END
cp base.conf ceph.conf
in_debian radosgw --version
in_debian monmaptool --create --addv a "$monitor" --fsid "$fsid" monmap >/dev/null
in_debian ceph-authtool --create-keyring keyring --gen-key -n mon. --cap mon 'allow *' >/dev/null
for name in client.admin client.rgw osd.0; do
    in_debian ceph-authtool keyring -n $name --gen-key --cap mon 'allow *' --cap osd 'allow *' --cap mgr 'allow *' >/dev/null
done
in_debian ceph-mon --mkfs -i a --monmap monmap --keyring keyring
daemon monitor "${debian[@]}" ceph-mon -i a -f
in_debian ceph osd new "$osd"
in_debian ceph-osd -i 0 --mkfs --osd-uuid "$osd"
daemon storage "${debian[@]}" ceph-osd -i 0 -f
in_debian ceph osd crush add osd.0 1 root=default host=here
in_debian radosgw-admin user create --uid=user --display-name=user --access-key=access --secret=secret >/dev/null

# Restarts the gateway with the settings of the manual, except for the address and the paths.
reconnect() {
    connect "$@"
    (umask 077 && printf %s "$api_key" >kes.token)
    cp "$SSL_CERT_FILE" kes-ca.pem
    sed -n "/^rgw crypt/{s|https://kes.example.org:7373|$KES_SERVER|; s|/etc/ceph|/mnt|; p}" \
        "$checkout/src/docs/connect/vault-transit.md" | cat base.conf - >ceph.conf
    daemon gateway "${debian[@]}" radosgw -n client.rgw -f
    wait_for is_listening "${gateway#*:}"
}
aws() {
    client env AWS_ACCESS_KEY_ID=access AWS_SECRET_ACCESS_KEY=secret AWS_REQUEST_CHECKSUM_CALCULATION=when_required \
        aws --endpoint-url "http://$gateway" --region us-east-1 "$@"
}
declare -A buckets=() # by the name of their key
encrypt() { aws s3 cp - "s3://${buckets[$1]}/$2" <<<"$secret"; }
decrypt() { aws s3api get-object --bucket "${buckets[$1]}" --key "$2" object >/dev/null && cat object; }

# Creates a bucket with default encryption, stores an object in several parts, and sets `key` to the name of its key.
create_bucket() { # NAME
    local algorithm=AES256 key_setting=''
    aws s3 mb "s3://$1"
    if [ "$mode" = sse-kms ]; then
        key=$1 algorithm=aws:kms key_setting=,KMSMasterKeyID=$1
        "$kes" key create "$key"
    else
        key=$(in_debian radosgw-admin bucket stats --bucket "$1" | jq -er .id)
    fi
    buckets[$key]=$1
    aws s3api put-bucket-encryption --bucket "$1" --server-side-encryption-configuration \
        "Rules=[{ApplyServerSideEncryptionByDefault={SSEAlgorithm=$algorithm$key_setting}}]"
    aws s3 cp --no-progress large "s3://$1/large"
    aws s3 cp "s3://$1/large" - | cmp large
    prints "$algorithm" aws s3api head-object --bucket "$1" --key large --query ServerSideEncryption
    prints "^Name *$key" "$kes" key info "$key"
}

step "tutorial"
head -c 10000000 /dev/urandom >large
reconnect 1
create_bucket other
other=$key
create_bucket orders

disabled="InvalidArgument.*Failed to retrieve the actual key"
common_steps "$key" "$other" "AccessDenied.*Failed to retrieve the actual key" generate decrypt

if [ "$mode" = sse-s3 ]; then
    step "with the policy of the manual, the gateway creates a key and deletes it with its bucket"
    restricted=$(api_key_for "${key%%.*}.*" create generate decrypt schedule delete)
    reconnect 2 "$restricted"
    create_bucket temporary
    aws s3 rb --force s3://temporary
    prints "$key" "$kes" key ls --deleted
else
    step "a missing key"
    reconnect 2
    rejects "$disabled" aws s3 cp --sse aws:kms --sse-kms-key-id missing - s3://orders/missing <<<"$secret"
fi
