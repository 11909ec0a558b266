#!/usr/bin/env bash
# Tests an object store against a three-node cluster while its keys are rotated, disabled, deleted and restored.
# Usage: cluster-tests/rigs/object-store/keys.sh KES MINIO MC
set -euo pipefail
[ -n "${KES_ISOLATED:-}" ] || exec "$(dirname "$0")/../../../scripts/testing/isolate.sh" bash "$0" "$@"
cd "$(dirname "$0")/../../.."
. cluster-tests/rigs/object-store/setup.sh

default='minio-default'
restart_store() {
    stop "$store"
    start_store
}
put() { mc pipe "kes/bucket/$1" <<<"content of $1"; }
reads() { # WHEN OBJECT...
    local when=$1 object
    shift
    for object in "$@"; do
        [ "$(mc cat "kes/bucket/$object")" = "content of $object" ] || fail "$when: '$object' is not what it was"
    done
    echo "$when: read $*"
}
# Prints an HMAC made with the default key. The object store derives its root credentials from such an HMAC.
hmac() {
    curl --silent --show-error --fail --cacert "$SSL_CERT_FILE" --cert "$work/client.crt" --key "$work/client.key" \
        -X PUT -d '{"message":"cm9vdA=="}' "$(node_url 1)/v1/key/hmac/$default"
}
has_users() { # needs a timeout: the object store never responds while it can't read its users
    timeout 10 "$mc" --config-dir "$work/mc" admin user list kes 2>/dev/null | grep -q user
}

"$kes" identity new --key "$work/client.key" --cert "$work/client.crt" >/dev/null
"$kes" policy create --force hmac - <<<'{"allow": ["/v1/key/hmac/*"]}'
"$kes" policy assign --force hmac "$("$kes" identity of "$work/client.crt")"
start_store
mc mb kes/bucket
mc admin user add kes user user-password
put before
root=$(hmac)

step "a rotation"
"$kes" key rotate "$default"
put after
reads "after the rotation" before after
[ "$(hmac)" = "$root" ] || fail "the root credentials have changed"
restart_store
reads "after a restart of the store" before after
has_users || fail "the users of the store are gone"

step "version 1 is disabled"
"$kes" key version disable --yes "$default" 1
restart_store
reads "without version 1" after
# src/docs/use/keys.md states that the object store can't read its old objects and its users without key version 1.
! mc cat kes/bucket/before >/dev/null 2>&1 || fail "the store can read an old object without version 1: correct the manual"
! has_users || fail "the store can read its users without version 1: correct the manual"
"$kes" key version enable "$default" 1
restart_store
has_users || fail "the users of the store are gone"

step "the default key is removed, and only the admin can create another one"
stop "$store"
"$kes" key rm --yes "$default"
rejects 'FATAL.*KMS' timeout 60 "$minio" server "$work/data" --address "127.0.0.1:$((first + 5))"
"$kes" key create --yes "$default"
start_store
put new
[ "$(hmac)" != "$root" ] || fail "the key is the same"
! mc cat kes/bucket/before >/dev/null 2>&1 || fail "an object can be read without its key"

step "the removed key is added to it"
"$kes" key restore --add --hmac "$default"
[ "$(hmac)" = "$root" ] || fail "the root credentials are not what they were"
reads "at once" before after new
restart_store
reads "after a restart of the store" before after new
has_users || fail "the users of the store are gone"
