#!/usr/bin/env bash
# Tests a binary with all clients that install.sh has installed in the folder CLIENTS. Needs curl, haproxy, ip, jq, openssl and ss.
# Usage: cluster-tests/rigs/clients/all.sh KES CLIENTS [PATTERN]
# PATTERN is a regular expression that selects runs, such as 'sops|tink'. Prints the output of failed runs only.
set -euo pipefail
[ $# -ge 2 ] || { sed -n 's/^# Usage/Usage/p' "$0" >&2 && exit 2; }
kes=$(realpath "$1") clients=$(realpath "$2")
cd "$(dirname "$0")/../../.."
. cluster-tests/rigs/clients/versions.sh

runs=(bao-{cli,kv} hvac{,-kv} mariadb aws-cli encryption-sdk mongodb ansible-{vault,aws} {sops,tink,terraform}\ {transit,aws} ceph\ {sse-s3,sse-kms,kv})
for version in "${kube_apiserver_versions[@]}" "${apiserver_library_versions[@]}"; do runs+=("kubernetes $version"); done
runs+=("login ${kube_apiserver_versions[-1]}" spring opentofu two-mounts rustfs\ {transit,kv2} go-clients)

passed=0 failed=0
for run in "${runs[@]}"; do
    [[ $run =~ ${3:-.} ]] || continue
    read -r script variant <<<"$run"
    location=$clients SECONDS=0
    [[ $script != bao-* ]] || location=$clients/python/bin/bao
    [ "$script" != mariadb ] || variant=$clients/python/bin/bao
    if output=$("cluster-tests/rigs/clients/$script.sh" "$kes" "$location" ${variant:+"$variant"} 2>&1 </dev/null); then
        echo "ok      $run ($SECONDS s)"
        passed=$((passed + 1))
    else
        printf '%s\nFAILED  %s\n' "$output" "$run"
        failed=$((failed + 1))
    fi
done
echo "$passed passed, $failed failed"
[ "$failed" = 0 ] && [ "$passed" != 0 ]
