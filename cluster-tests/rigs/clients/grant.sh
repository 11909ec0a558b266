#!/usr/bin/env bash
# Follows guide/access.md and guide/keys.md on three hosts with the real systemd and sshd. Also tests that bao, hvac and boto3
# need nothing but the variables of `kes access grant --api`. Needs root.
#
#     cluster-tests/rigs/clients/grant.sh KES OPENBAO PYTHON-ENVIRONMENT
#
# All paths are absolute. The virtual environment has hvac and boto3.
set -euo pipefail
[ $# = 3 ] || { sed -n '2,7s/^# \{0,1\}//p' "$0" >&2 && exit 2; }
cd "$(dirname "$0")/../../.."
. cluster-tests/rigs/common/manual-blocks.sh
. cluster-tests/rigs/ansible/hosts.sh
# A client that ignores its endpoint would connect to Amazon, so never run one with a route beyond the hosts.
routes=$(ip -4 route show default && ip -6 route show default)
[ -z "$routes" ] || fail "$0 must run in scripts/testing/isolate.sh --loopback"
ln -s "$1" bin/kes
ln -s "$2" bin/bao
python_environment=$3

# Prints a block of `page`, with the hosts and paths of this test.
block() { # TITLE [LANGUAGE [NUMBER]]
    commands "$root/src/docs/$page" "$@" |
        sed -E "s,node([0-9])\.example\.org,10.77.0.1\1,g; s,/mnt/,mnt/,; s,/usr/share/,unpacked&,; s,^ssh ,&-F ssh.conf ,"
}
follow() { paste_into bash "$(block "$1" sh "${2:-0}")" </dev/null; } # TITLE [NUMBER]

# Runs a command as the team, without the admin's variables.
as_team() { env -i PATH="$python_environment/bin:$work/bin:/usr/bin:/bin" HOME="$work" AWS_EC2_METADATA_DISABLED=true timeout 120 "$@"; }
follow_as_team() { as_team bash -euo pipefail -c "$(block "$1")"; } # TITLE

# Runs a client with no other variables than those of a FILE of the grant.
client() { # FILE COMMAND...
    # shellcheck disable=SC2016 # The client's shell expands the arguments.
    as_team bash -c 'set -a && . "$1" && shift && exec "$@"' bash "billing-access/$1" "${@:2}"
}

# Encrypts, rotates the key, rewraps, disables the old version, and decrypts.
round_trip() { # KEY FILE COMMAND...
    local ciphertext
    kes key create "$1"
    ciphertext=$(client "${@:2}" encrypt "$1" c2VjcmV0)
    kes key rotate "$1"
    ciphertext=$(client "${@:2}" rewrap "$1" "$ciphertext")
    kes key version disable "$1" 1
    prints '^c2VjcmV0$' client "${@:2}" decrypt "$1" "$ciphertext"
}
# shellcheck disable=SC2016 # The client's shell expands the arguments.
bao=(bash -c 'case $1 in
    encrypt) bao write -field=ciphertext "transit/encrypt/$2" plaintext="$3" ;;
    rewrap) bao write -field=ciphertext "transit/rewrap/$2" ciphertext="$3" ;;
    decrypt) bao write -field=plaintext "transit/decrypt/$2" ciphertext="$3" ;;
    esac' bash)
hvac=(python "$root/cluster-tests/rigs/clients/python/with_grant.py" hvac)
boto3=(python "$root/cluster-tests/rigs/clients/python/with_grant.py" boto3)

step "the cluster and the directories that guide/production.md leaves"
pack "$1" keswick.deb
dpkg-deb --extract keswick.deb unpacked
for number in 1 2 3; do boot $number; done
kes init --hosts 10.77.0.11,10.77.0.12,10.77.0.13 >/dev/null
prints 'node3 .* failed=0' ansible-playbook -i kes-cluster/inventory.yml unpacked/usr/share/keswick/ansible/deploy.yml \
    -e kes_package=keswick.deb </dev/null
# shellcheck source=/dev/null
. kes-cluster/admin.env
wait_for prints '^ *Level *[6-9]' kes cluster status
kes key create minio-default
kes access grant minio --keys 'minio-*' --preset object-store --sidecar >/dev/null
kes access grant backup --preset backup >/dev/null
KES_API_KEY=$(<minio-access/apikey) kes key dek minio-default >/dev/null

page=guide/access.md
step "a grant, and curl"
(unset KES_SERVER KES_API_KEY KES_CA_FILE && prints '/v1/key/decrypt/billing-\*' follow '1. Create a key and grant access')
prints '^\{"plaintext":"aGVsbG8="\}$' follow_as_team '2. Test it with curl'

step "the APIs of Vault and AWS"
title='3. Turn on the APIs of Vault and AWS'
prints 'Then repeat this grant' follow "$title" 1
prints 'created aws.env' follow "$title" 2
block '4. Test it with hvac' python >with_hvac.py
prints '^hello$' follow_as_team '4. Test it with hvac'
block '5. Test it with boto3' python >with_boto3.py
prints '^hello$' follow_as_team '5. Test it with boto3'

step "a rotation with each client"
round_trip billing-bao env "${bao[@]}"
round_trip billing-hvac service.env "${hvac[@]}"
round_trip billing-boto3 aws.env "${boto3[@]}"

step "a later team needs no deployment"
prints 'AWS KMS gets the address' kes access grant shop --keys 'shop-*' --api vault --api aws

step "the hand-over, and a change of the keys"
cp billing-access/aws.env former-aws.env
follow '6. Hand over the credentials' >/dev/null
grep -qx VAULT_CACERT=/etc/billing-access/servers.crt billing-access/service.env
grep -qx AWS_CA_BUNDLE=/etc/billing-access/servers.crt billing-access/aws.env
prints '^billing .* decrypt,describe,encrypt,generate,rewrap' follow '7. See and change who has access' 1
follow '7. See and change who has access' 2 >/dev/null
wait_for client env "${bao[@]}" encrypt receipts c2VjcmV0 >/dev/null

step "a revocation"
prints 'Ended the access of "billing"' follow '8. Revoke the access'
prints 'not authorized' follow_as_team '2. Test it with curl'
rejects 'permission denied' client env "${bao[@]}" encrypt billing-bao c2VjcmV0
rejects 'permission denied' follow_as_team '4. Test it with hvac'
# The new aws.env names a CA file on the team's hosts.
rejects 'AccessDenied|UnrecognizedClient' client ../former-aws.env "${boto3[@]}" encrypt billing-boto3 c2VjcmV0

page=guide/keys.md
step "the life of a key"
(unset KES_SERVER KES_API_KEY KES_CA_FILE && prints '^my-key' follow 'Create a key')
follow 'Protect a key'
for key in my-key minio-default; do rejects 'deletion is not allowed' kes key rm --yes $key; done
prints 'every 90 days, next in 90 days' follow 'Rotate a key'
echo hello | kes file encrypt -o hello.age my-key
title='Remove and restore a key'
follow "$title" 1
rejects 'disabled' kes file decrypt hello.age
wait_for mentions 'disabled.*my-key|my-key.*disabled' kes overview
prints '^my-key .* 30 days' follow "$title" 2
follow "$title" 3
prints '^hello$' kes file decrypt hello.age

step "the audit log"
prints '^\(admin\) .* delete +my-key +allowed' follow 'Search the audit log' 1
prints '^minio .* generate +minio-default' follow 'Search the audit log' 2
prints 'billing.* denied' follow 'Search the audit log' 2
prints '^ok: ' follow 'Verify the audit log'
