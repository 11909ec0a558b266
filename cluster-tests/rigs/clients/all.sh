#!/usr/bin/env bash
# Tests a binary with all clients that install.sh has installed in the folder CLIENTS. Needs curl, haproxy, ip, jq, openssl and ss.
# Usage: cluster-tests/rigs/clients/all.sh KES CLIENTS [PATTERN]
# PATTERN is a regular expression that selects runs, such as 'sops|tink'. Prints the output of failed runs only.
set -euo pipefail
[ $# -ge 2 ] || { sed -n 's/^# Usage/Usage/p' "$0" >&2 && exit 2; }
kes=$(realpath "$1") clients=$(realpath "$2")
cd "$(dirname "$0")/../../.."
. cluster-tests/rigs/clients/versions.sh

runs=(bao-cli.sh bao-kv.sh hvac.sh hvac-kv.sh libraries.sh mariadb.sh aws-cli.sh encryption-sdk.sh mongodb.sh ansible-vault.sh
    ansible-aws.sh {sops.sh,tink.sh,terraform.sh}\ {transit,aws} ceph.sh\ {sse-s3,sse-kms,kv} openbao.sh\ {transit,awskms})
for version in "${kube_apiserver_versions[@]}" "${apiserver_library_versions[@]}"; do runs+=("kubernetes.sh $version"); done
runs+=("login.sh ${kube_apiserver_versions[-1]}" spring.sh\ {15,80} opentofu.sh two-mounts.sh rustfs.sh\ {transit,kv2} go-clients.sh)

passed=0 failed=0
for run in "${runs[@]}"; do
    [[ ${run/.sh/} =~ ${3:-.} ]] || continue
    read -r script variant <<<"$run"
    location=$clients SECONDS=0
    [[ $script != bao-* ]] || location=$clients/python/bin/bao
    [ "$script" != mariadb.sh ] || variant=$clients/python/bin/bao
    if output=$("cluster-tests/rigs/clients/$script" "$kes" "$location" ${variant:+"$variant"} 2>&1 </dev/null); then
        echo "ok      $run ($SECONDS s)"
        passed=$((passed + 1))
    else
        printf '%s\nFAILED  %s\n' "$output" "$run"
        failed=$((failed + 1))
    fi
done
echo "$passed passed, $failed failed"
[ "$failed" = 0 ] && [ "$passed" != 0 ]
