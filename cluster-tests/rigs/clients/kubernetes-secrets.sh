#!/usr/bin/env bash
# Follows the page about Kubernetes Secrets with two API servers that already encrypt with aescbc: the move to Keswick,
# the retirement of a key version, and the loss of a key version.
# Usage: cluster-tests/rigs/clients/kubernetes-secrets.sh KES CLIENTS
set -euo pipefail
# shellcheck source=cluster-tests/rigs/clients/steps.sh
. "$(dirname "$0")/steps.sh"
: "${KES_ISOLATED:?}"
# shellcheck source=cluster-tests/rigs/clients/versions.sh
. "$here/versions.sh"
version=${kube_apiserver_versions[-1]}
# shellcheck source=cluster-tests/rigs/clients/api-server.sh
. "$here/api-server.sh"
# shellcheck source=cluster-tests/rigs/clients/kms-provider.sh
. "$here/kms-provider.sh"

environment+=(ETCDCTL_ENDPOINTS="$etcd")
at() { kubectl --server "https://127.0.0.1:$((6442 + $1))" "${@:2}"; } # SERVER ARGUMENT...
# Replaces API servers, one at a time. A new one has no keys in memory.
restart() { # SERVER...
    local server
    for server; do
        daemon "api-server-$server" "${api_server[@]}" --secure-port $((6442 + server)) --encryption-provider-config config.yml
        retry 300 is_listening $((6442 + server))
        retry 300 at "$server" get --raw /readyz
    done
}
stored() { client etcdctl get --print-value-only "/registry/$1/default/$2" | tr -c '[:print:]' .; } # RESOURCE NAME
is_on_disk() { grep -rqaF "$1" etcd; }

# Runs the page's command for each resource of the configuration.
encrypt_existing_data() { # SHELL
    local command resource
    command=$(commands "$manual" 'Encrypt existing data' sh 1)
    for resource in secrets configmaps serviceaccounts; do paste_as_client "$1" "${command/secrets/$resource}"; done
}
# Prints the providers and key versions that the page's check finds in etcd, on one line.
found_in_etcd() { # SHELL
    paste_as_client "$1" "$(commands "$manual" 'Encrypt existing data' sh 2)" | sed 's/.*[:/]//' | LC_ALL=C sort | paste -sd ' '
}
# Prints by how much the two counts of the page differ.
not_encrypted() { # SHELL RESOURCE
    local command
    command=$(commands "$manual" 'Encrypt existing data' sh 3)
    paste_as_client "$1" "${command//secrets/$2}" | jq -s '.[0] - .[1]'
}
# Returns whether an API server encrypts with a version of the key. The health check makes it query the provider.
writes_with() { # SERVER KEY-VERSION
    at "$1" get --raw /healthz/kms-providers && at "$1" annotate secret probe --overwrite "probe=$SRANDOM" &&
        [[ $(stored secrets probe) =~ kubernetes/[^/]+/$2 ]] &&
        at "$1" annotate serviceaccount probe --overwrite "probe=$SRANDOM" &&
        [[ $(stored serviceaccounts probe) =~ kubernetes/[^/]+/$2 ]]
}
# Stands in for the page's wait of five minutes.
until_both_write_with() { retry 300 writes_with 1 "$1" && retry 300 writes_with 2 "$1"; } # KEY-VERSION

contents() { # SERVER
    at "$1" get secrets,configmaps,serviceaccounts --selector old -o json |
        jq -S '[.items[] | {kind, name: .metadata.name, data, imagePullSecrets}]'
}
reads_old_data() { contents "$1" | cmp - contents.json; } # SERVER
# Prints the manifest of a Secret or ConfigMap. Its entry has the content of FILE.
manifest() { # KIND NAME FILE
    jq -n --arg kind "$1" --arg name "$2" --rawfile value "$3" \
        '{apiVersion: "v1", $kind, metadata: {$name, labels: {old: "true"}}, data: {own: ($value | @base64)}}'
}

step "two API servers encrypt Secrets and ConfigMaps with aescbc, and service accounts not at all"
cat >former.yml <<END
apiVersion: apiserver.config.k8s.io/v1
kind: EncryptionConfiguration
resources:
- resources: [secrets, configmaps]
  providers:
  - aescbc: {keys: [{name: former, secret: "$(openssl rand -base64 32)"}]}
  - identity: {}
END
cp former.yml config.yml
restart 1 2
wait_for kubectl get namespace default
mkdir manifests
echo "$secret" >small
openssl rand -hex 125000 >large
# kubectl copies an applied manifest into an annotation, and the annotations of an object may have 256 KiB.
openssl rand -hex 95000 >nearly-too-large
manifest Secret applied small >manifests/applied.json
manifest Secret large small >manifests/large.json
manifest Secret large-manifest nearly-too-large >manifests/large-manifest.json
manifest Secret immutable small | jq '.immutable = true' >manifests/immutable.json
manifest ConfigMap settings small >manifests/settings.json
kubectl apply -f manifests
# Add entries that the manifests lack, as a controller does.
for target in secret/applied:small secret/large:large configmap/settings:small; do
    jq -n --rawfile value "${target#*:}" '{data: {added: ($value | @base64)}}' >patch.json
    kubectl patch "${target%:*}" --patch-file patch.json
done
kubectl create -f - <<<'{"apiVersion": "v1", "kind": "ServiceAccount",
    "metadata": {"name": "plain", "labels": {"old": "true"}}, "imagePullSecrets": [{"name": "plain-marker"}]}'
kubectl create secret generic probe
kubectl create serviceaccount probe
contents 1 >contents.json
prints '^\[6,3\]$' jq -c '[length, (map(select(.data.added)) | length)]' contents.json
prints '^k8s:enc:aescbc:' stored secrets applied
is_on_disk plain-marker || fail "the search does not find plain text in the files of etcd"

step "the provider is the second of each list"
set_up_key
start_provider kubernetes
add_command kubectl "$programs/kubectl"
client kubectl config set-cluster test --server https://127.0.0.1:6443 --certificate-authority certificates/apiserver.crt
client kubectl config set-credentials admin --token token
client kubectl config set-context test --cluster test --user admin
client kubectl config use-context test
plain_configuration | sed -n '/^- resources/,${s/secrets/serviceaccounts/;p}' >>former.yml
insert_provider 2 <former.yml >config.yml
sed s/keswick-2/keswick/ config.yml >same-name.yml
rejects 'duplicate KMS provider name' client "${api_server[@]}" --secure-port 6445 --encryption-provider-config same-name.yml
restart 1 2
reads_old_data 1
prints '^former$' found_in_etcd bash

step "the provider is the first, and an API server that has not restarted reads what it encrypts"
insert_provider 1 <former.yml >config.yml
restart 1
at 1 create secret generic early --from-literal card=secret-marker
prints '^k8s:enc:kms:v2:keswick:' stored secrets early
prints "^$(printf secret-marker | base64)\$" at 2 get secret early -o 'jsonpath={.data.card}'
restart 2
reads_old_data 2

step "the check finds the former provider until all resources are encrypted again"
paste_as_client bash "$(commands "$manual" 'Encrypt existing data' sh 1)"
prints '^1 former keswick$' found_in_etcd zsh
kubectl annotate serviceaccount probe probe=encrypted
prints '^1$' not_encrypted bash serviceaccounts
encrypt_existing_data zsh
for resource in secrets configmaps serviceaccounts; do prints '^0$' not_encrypted zsh $resource; done
prints '^1 keswick keswick-2$' found_in_etcd bash
prints '^k8s:enc:kms:v2:keswick-2:' stored serviceaccounts plain

step "the check also finds the version of a key with another name"
client etcdctl get --print-value-only /registry/secrets/default/early | LC_ALL=C sed -E 's|kubernetes(/[^/]+)/1|other-name\1/7|' |
    client etcdctl put /registry/other
prints '^1 7 keswick keswick-2$' found_in_etcd bash
client etcdctl del /registry/other

step "the unchanged manifests delete nothing"
kubectl apply -f manifests
reads_old_data 1

step "without the former provider, the old data is readable, and new data is nowhere on the disk"
grep -v aescbc former.yml | insert_provider 1 >config.yml
restart 1 2
for server in 1 2; do
    reads_old_data $server
    at $server create secret generic "new-$server" --from-literal card=secret-marker
    at $server create configmap "new-$server" --from-literal card=secret-marker
done
prints '^1 keswick keswick-2$' found_in_etcd bash
is_on_disk /registry/configmaps/default/new-2 || fail "etcd has not written the last object"
! is_on_disk secret-marker || fail "etcd has stored plain text"

step "a key version is retired"
"$kes" cluster snapshot save before-rotation
"$kes" key rotate kubernetes
until_both_write_with 2
prints '^1 2 keswick keswick-2$' found_in_etcd bash
encrypt_existing_data bash
prints '^2 keswick keswick-2$' found_in_etcd bash
"$kes" key version disable kubernetes 1
restart 2
reads_old_data 2

step "the restore of a snapshot loses the key version that all data has"
stop_cluster
rm -r nodes/data?
start_cluster
"$kes" cluster snapshot restore before-rotation
until_both_write_with 1
grep 'the key ID went back' provider.log
prints '^1 2 keswick keswick-2$' found_in_etcd bash
encrypt_existing_data bash
prints '^1 keswick keswick-2$' found_in_etcd bash
restart 1
reads_old_data 1
kubectl get secrets,configmaps,serviceaccounts --all-namespaces >/dev/null
kubectl apply -f manifests
reads_old_data 1
step "passed"
