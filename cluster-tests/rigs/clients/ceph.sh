#!/usr/bin/env bash
# Tests the Vault transit API or the KV API with the object gateway of a small Ceph cluster, also while the gateway's node fails.
# The mode old-transit instead moves a gateway from the OpenBao program BAO, with objects that need exported keys.
# Usage: cluster-tests/rigs/clients/ceph.sh KES CLIENTS sse-s3|sse-kms|kv|old-transit [BAO]
# Needs only the part `ceph` of install.sh.
set -euo pipefail
[ "${3:-}" != old-transit ] || program=$(realpath "${4:?name the program of OpenBao}")
# shellcheck source=cluster-tests/rigs/clients/steps.sh
. "$(dirname "$0")/steps.sh"
# shellcheck source=cluster-tests/rigs/clients/sidecar.sh
. "$here/sidecar.sh"

mode=${3:-}
[[ $mode == sse-s3 || $mode == sse-kms || $mode == kv || $mode == old-transit ]] || fail "name a mode: sse-s3, sse-kms, kv or old-transit"
[ "$mode" != kv ] || enable_kv secret
ceph=$clients/ceph/wrappers libraries=$clients/ceph/usr/lib/$(uname -m)-linux-gnu
run_ceph() { client "$ceph/$1" --conf "$work/ceph.conf" "${@:2}"; }
start_ceph() { daemon "$1" "$ceph/$1" --conf "$work/ceph.conf" -d "${@:2}"; }

mkdir mon osd rgw
monitor=127.0.0.1:3300 gateway=127.0.0.1:7480 fsid=$(cat /proc/sys/kernel/random/uuid)
cat >base.conf <<END
[global]
fsid = $fsid
mon host = v2:$monitor
public addr = 127.0.0.1
auth cluster required = none
auth service required = none
auth client required = none
ms mon client mode = crc
osd pool default size = 1
osd pool default pg num = 1
osd crush chooseleaf type = 0
paxos propose interval = 0.05
mon data avail crit = 1
run dir = $work
crash dir = $work
log to file = false
mon cluster log to file = false
mon data = $work/mon
osd data = $work/osd
osd objectstore = memstore
osd class dir = $libraries/rados-classes
plugin dir = $libraries/ceph
erasure code dir = $libraries/ceph/erasure-code
[client.rgw]
rgw data = $work/rgw
rgw frontends = beast endpoint=$gateway
rgw thread pool size = 16
rgw crypt require ssl = false
# With the cache, a new gateway would wait for responses from a killed gateway.
rgw cache enabled = false
END
cp base.conf ceph.conf
version=$(run_ceph radosgw --version | cut -d ' ' -f 3)
# The gateway of Ceph 18.2.7 crashes if its key server dies during a request.
[ "${version%%.*}" -ge 20 ] || fail "this test needs Ceph 20 or newer, but found $version"
step "start Ceph $version"
run_ceph monmaptool --create --addv a "[v2:$monitor]" --fsid "$fsid" monmap >/dev/null
run_ceph ceph-mon --mkfs -i a --monmap monmap
start_ceph ceph-mon -i a
wait_for is_listening "${monitor#*:}"
run_ceph ceph-osd -i 0 --mkfs --no-mon-config
start_ceph ceph-osd -i 0
run_ceph radosgw-admin user create --uid=user --display-name=user --access-key=access --secret=secret >/dev/null

check_gateway_runs() { kill -0 "${daemons[radosgw]}" 2>/dev/null || fail "the gateway has exited"; }

reconnect() {
    connect "$@"
    restart_gateway "$KES_SERVER" "$api_key" "$SSL_CERT_FILE"
}

# Restarts the gateway with the settings of the manual, except for the address and the paths.
# Fails if the previous gateway has exited, so that the restart does not hide a crash.
restart_gateway() { # URL TOKEN CA-FILE [OTHER-SETTINGS]
    [ -z "${daemons[radosgw]:-}" ] || check_gateway_runs
    (umask 077 && printf %s "$2" >kes.token)
    cp "$3" kes-ca.pem
    sed -n "/^rgw crypt/{s|https://kes.example.org:7373|$1|; s|/etc/ceph|$work|; p}" \
        "$checkout/src/docs/connect/vault-transit.md" | cat base.conf - >ceph.conf
    [ "$mode" != kv ] || sed -i '/^rgw crypt sse s3/d; s|/v1/transit$|/v1/secret/data/ceph|; s/engine = transit$/engine = kv/' ceph.conf
    echo "${4:-}" >>ceph.conf
    start_ceph radosgw -n client.rgw
    retry 120 s3 GET ''
}

# Sends one request to the gateway, without retries. Older versions of curl sign the query as it is written, so its
# parameters must be sorted, and each needs a `=`.
s3() { # METHOD PATH [CURL-OPTION]...
    client curl --silent --show-error --fail-with-body --max-time 120 --aws-sigv4 aws:amz:us-east-1:s3 --user "${access_key:-access}:secret" \
        --header 'x-amz-content-sha256: UNSIGNED-PAYLOAD' --header 'Content-Type: application/octet-stream' \
        --request "$1" "http://$gateway/$2" "${@:3}"
}
declare -A buckets=() # by the name of their key
encrypt() { s3 PUT "${buckets[$1]}/$2" --data-binary "$secret"; }
decrypt() { s3 GET "${buckets[$1]}/$2"; }

upload_in_parts() { # PATH FILE...
    local upload file etag number=0 parts=''
    upload=$(s3 POST "$1?uploads=" | grep -oP '<UploadId>\K[^<]+')
    for file in "${@:2}"; do
        number=$((number + 1))
        etag=$(s3 PUT "$1?partNumber=$number&uploadId=$upload" --data-binary "@$file" --write-out '%header{etag}')
        parts+="<Part><PartNumber>$number</PartNumber><ETag>$etag</ETag></Part>"
    done
    s3 POST "$1?uploadId=$upload" --data-binary "<CompleteMultipartUpload>$parts</CompleteMultipartUpload>" >/dev/null
}

set_default_encryption() { # BUCKET ALGORITHM [KEY]
    s3 PUT "$1?encryption=" --data-binary "<ServerSideEncryptionConfiguration><Rule><ApplyServerSideEncryptionByDefault>
        <SSEAlgorithm>$2</SSEAlgorithm>${3:+<KMSMasterKeyID>$3</KMSMasterKeyID>}
        </ApplyServerSideEncryptionByDefault></Rule></ServerSideEncryptionConfiguration>"
}

# Stores a random key for the kv engine, as the admin.
create_secret() { # NAME
    client curl --silent --show-error --fail --cacert "$SSL_CERT_FILE" --header "X-Vault-Token: $KES_API_KEY" \
        --data "{\"options\": {\"cas\": 0}, \"data\": {\"key\": \"$(openssl rand -base64 32)\"}}" \
        "$KES_SERVER/v1/secret/data/ceph/$1" >/dev/null
}

# Creates a bucket with default encryption, stores an object in several parts, and sets `key` to the name of its key.
create_bucket() { # NAME
    local algorithm=AES256 kms_key=''
    s3 PUT "$1"
    if [ "$mode" != sse-s3 ]; then
        key=$1 algorithm=aws:kms kms_key=$1
        if [ "$mode" = kv ]; then create_secret "$key"; else "$kes" key create "$key"; fi
    else
        key=$(run_ceph radosgw-admin bucket stats --bucket "$1" | jq -er .id)
    fi
    buckets[$key]=$1
    set_default_encryption "$1" "$algorithm" "$kms_key"
    upload_in_parts "$1/large" part-*
    s3 GET "$1/large" | cmp large
    prints "^x-amz-server-side-encryption: $algorithm" s3 HEAD "$1/large" --head
    [ "$mode" = kv ] || prints "^Name *$key" "$kes" key info "$key"
}

# Prints the number of bytes that have arrived at the API port of the gateway's node, and that the node has not read.
unread_bytes() {
    ss --no-header --tcp --numeric state established "sport = :${KES_SERVER##*:}" | awk '{ sum += $1 } END { print sum + 0 }'
}
unread_bytes_exceed() { [ "$(unread_bytes)" -gt "$1" ]; }

# Starts a request that must end with an S3 error, adds its process ID to `requests`, and waits until the gateway has called
# the frozen node. Counts bytes, because the gateway's calls may share one connection.
start_pending_request() { # COMMAND...
    local before
    before=$(unread_bytes)
    rejects '<Error>' "$@" &
    requests+=($!)
    wait_for unread_bytes_exceed "$before"
}

# Freezes the first node, and kills it while two reads and a write wait for its response.
kill_node_during_requests() {
    local requests=() request
    kill -STOP "${nodes[1]}"
    start_pending_request decrypt "$key" small-0
    start_pending_request decrypt "$other" large
    start_pending_request encrypt "$key" interrupted
    kill_node 1
    for request in "${requests[@]}"; do wait "$request"; done
}

# Replaces `common_steps` for the kv engine. The gateway always reads the highest version, so its secrets must not be rotated.
kv_steps() {
    step "a policy for one secret"
    "$kes" access grant gateway --kv "secret/ceph/$key*" >/dev/null
    find_leader
    reconnect "$follower" "$(cat gateway-access/apikey)"
    encrypt "$key" old
    rejects "$denied" encrypt "$other" denied
    rejects "$denied" decrypt "$other" large

    step "no request fails when the leader is killed"
    kill_node "$leader"
    decrypts "$key" old
    encrypt "$key" new
    create_bucket "$key-2"

    step "a restart of all nodes"
    start_cluster
    for name in old new; do decrypts orders $name; done
    s3 GET "$key/large" | cmp large
    key=orders
}

read_object() { [ "$(decrypt "$key" small-0)" = "$secret" ]; }
upload_object() { encrypt "$key" "$SRANDOM"; }
sidecar_steps() {
    local key=$key section="Grant access"
    step "behind the sidecar, no request fails while each node does"
    [ "$mode" != sse-s3 ] || section="Ceph with SSE-S3"
    zone=${key%%.*} start_sidecar "$section"
    restart_gateway "$sidecar" "$(cat store-access/apikey)" store-access/sidecar.crt
    if [ "$mode" = sse-kms ]; then
        rejects "$denied" decrypt "$other" large
        create_bucket store-data
        encrypt "$key" small-0
    fi
    survives_failing_nodes read_object upload_object
    [ "$mode" != sse-s3 ] || deletes_key_with_bucket
}

deletes_key_with_bucket() {
    create_bucket temporary
    s3 DELETE temporary/large
    s3 DELETE temporary
    prints "$key" "$kes" key ls --deleted
}

# Pastes the manual's check for objects of the old transit mode into Bash and zsh, and compares all that it prints.
check_prints() { # LINE...
    local shell output
    for shell in bash zsh; do
        # shellcheck disable=SC2031 # steps.sh changes PATH only for one command.
        output=$(PATH=$work/bin:$PATH paste_into $shell "$(commands "$moving_page" "$old_mode_section")" 2>check.log)
        diff <(printf '%s\n' "$@" | sort) <(grep . <<<"$output" | sort) || fail "the check has printed other lines in $shell: $(<check.log)"
    done
}
# Lets the check find a radosgw-admin that runs the real one, with more options if its arguments match PATTERN.
provide_radosgw_admin() { # [PATTERN OPTIONS]
    printf '#!/bin/bash\n[[ $* != %s ]] || set -- "$@" %s\nexec timeout 300 %q --conf %q "$@"\n' \
        "${1:-''}" "${2:-}" "$ceph/radosgw-admin" "$work/ceph.conf" >bin/radosgw-admin
    chmod +x bin/radosgw-admin
}
# Uploads an object with SSE-KMS, and prints its version ID, if it has one.
upload_with_key() { # PATH KEY-ID
    set_default_encryption "${1%%/*}" aws:kms "$2" && s3 PUT "$1" --data-binary "$secret" --write-out '%header{x-amz-version-id}'
}

old_transit_steps() {
    local source=http://127.0.0.1:8200 stop='STOP: keep Ceph on Vault.' token older removed call path
    local moving_page=$checkout/src/docs/deploy/from-vault.md old_mode_section="Ceph has objects from its old transit mode"
    bao() { client env VAULT_ADDR=$source VAULT_TOKEN=root "$program" "$@"; }
    mkdir bin
    provide_radosgw_admin

    step "the gateway writes objects in its old transit mode, with OpenBao"
    start_openbao "$program" "${source##*:}"
    wait_for bao secrets enable transit
    bao write transit/keys/objects exportable=true >/dev/null
    bao policy write gateway - <<<'path "transit/export/encryption-key/objects/*" { capabilities = ["read"] }'
    token=$(bao token create -policy=gateway -field=token)
    restart_gateway $source "$token" "$SSL_CERT_FILE" 'rgw crypt vault prefix = /v1/transit/export/encryption-key'
    s3 PUT orders
    s3 PUT orders/plain --data-binary plain
    # An object from before versioning has the version ID `null`.
    upload_with_key orders/first objects/1
    s3 PUT 'orders?versioning=' --data-binary '<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>'
    older=$(upload_with_key 'orders/_a%20b' objects/1)
    removed=$(upload_with_key orders/removed objects/1)
    s3 DELETE orders/removed
    s3 POST 'orders/unfinished?uploads=' >/dev/null
    run_ceph radosgw-admin user create --tenant=tenant --uid=other --display-name=other --access-key=other --secret=secret >/dev/null
    access_key=other s3 PUT foreign
    access_key=other upload_with_key foreign/object objects/1
    rejects 'error: 400' upload_with_key orders/rejected objects
    local versions=('orders/first, version null' "orders/_a b, version $older" "orders/removed, version $removed")
    check_prints "$stop" "${versions[@]}" 'tenant/foreign/object, version null'

    step "after the change of the mode and new uploads, the check still stops for the older versions"
    bao policy write gateway - <<END
path "transit/export/encryption-key/objects/*" { capabilities = ["read"] }
path "transit/datakey/plaintext/objects" { capabilities = ["update"] }
path "transit/decrypt/objects" { capabilities = ["update"] }
END
    restart_gateway $source "$token" "$SSL_CERT_FILE" "$(commands "$moving_page" "$old_mode_section" ini)"
    rejects 'error: 400' upload_with_key orders/rejected objects/1
    for path in orders/first 'orders/_a%20b'; do
        prints "^$secret\$" s3 GET "$path"
        upload_with_key "$path" objects >/dev/null
    done
    access_key=other upload_with_key foreign/object objects
    check_prints "$stop" "${versions[@]}"

    step "through the cluster, those versions would be lost"
    unset "${!BAO_@}" "${!VAULT_@}"
    VAULT_TOKEN=root "$kes" key import-vault --from $source --make-exportable
    restart_gateway "$KES_SERVER" "$(api_key_for objects generate decrypt)" "$SSL_CERT_FILE"
    rejects 'Failed to retrieve the actual key' s3 GET "orders/_a%20b?versionId=$older"

    step "the check passes once the older versions are deleted"
    for path in 'first?versionId=null' "_a%20b?versionId=$older" "removed?versionId=$removed"; do s3 DELETE "orders/$path"; done
    check_prints 'No object uses the old mode.'

    step "the check stops if any of its calls fails, and in a zone without buckets"
    run_ceph radosgw-admin zone create --rgw-zone=empty --rgw-zonegroup=default >/dev/null
    CEPH_ARGS=--rgw-zone=empty check_prints "$stop"
    prints '^\[\]$' run_ceph radosgw-admin --rgw-zone=empty metadata list bucket
    for call in 'metadata\ list*' 'bucket\ list*orders*' 'object\ stat*first*'; do
        provide_radosgw_admin "$call" '--mon-host=v2:127.0.0.1:1 --client-mount-timeout=1'
        check_prints "$stop"
    done

    step "without OpenBao, the gateway reads all objects and writes new ones"
    stop "$openbao"
    upload_with_key orders/new objects >/dev/null
    for path in first '_a%20b' new; do prints "^$secret\$" s3 GET "orders/$path"; done
    access_key=other prints "^$secret\$" s3 GET foreign/object
}

if [ "$mode" = old-transit ]; then
    old_transit_steps
    echo "Ceph $version has passed with $mode"
    exit
fi

step "tutorial"
head -c 10000000 /dev/urandom >large
split --bytes 8M large part-
reconnect 1
create_bucket other
other=$key
create_bucket orders
encrypt "$key" small-0

step "kes diagnose reads all objects, and finds the plain one whose name ends a page"
diagnose_store() { AWS_ACCESS_KEY_ID=access AWS_SECRET_ACCESS_KEY=secret "$kes" diagnose --store "http://$gateway/$1" --all-objects; }
if [ "$mode" != kv ]; then
    prints '^orders  *2  *encrypted' diagnose_store orders
    s3 PUT plain
    s3 PUT 'plain/[000-998]' --data-binary '' --parallel --no-progress-meter
    for name in 'x%20y%2B%2541' z; do s3 PUT "plain/$name" --data-binary text; done
    rejects 'plain text in 2 of 1001 objects' diagnose_store plain
fi

for round in 1 2 3; do
    step "the same gateway process reads all objects after its node was frozen and killed, round $round"
    kill_node_during_requests
    start_node 1
    until_ready 1
    check_gateway_runs
    encrypt "$key" "small-$round"
    for number in $(seq 0 $round); do decrypts "$key" "small-$number"; done
    for bucket in "${buckets[@]}"; do s3 GET "$bucket/large" | cmp large; done
    rejects NoSuchKey decrypt "$key" interrupted
done

disabled="InvalidArgument.*Failed to retrieve the actual key"
denied="AccessDenied.*Failed to retrieve the actual key"
[ "$mode" = kv ] || sidecar_steps
if [ "$mode" = kv ]; then kv_steps; else common_steps "$key" "$other" "$denied" generate decrypt; fi

if [ "$mode" = sse-s3 ]; then
    step "with the policy of the manual, the gateway creates a key and deletes it with its bucket"
    restricted=$(api_key_for "${key%%.*}.*" create generate decrypt schedule delete)
    reconnect 2 "$restricted"
    deletes_key_with_bucket
else
    step "a missing key"
    reconnect 2
    set_default_encryption orders aws:kms missing
    # A missing secret gives 404, which the gateway passes on.
    if [ "$mode" = kv ]; then code=NoSuchKey; else code=InvalidArgument; fi
    rejects "$code.*Failed to retrieve the actual key" encrypt "$key" missing
fi
check_gateway_runs
echo "Ceph $version has passed with $mode"
