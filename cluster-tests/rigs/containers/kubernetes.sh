#!/usr/bin/env bash
# Tests the Helm chart and the KMS provider on a real Kubernetes of one machine, with the commands of the manual.
#
#     cluster-tests/rigs/containers/kubernetes.sh KES [SCENARIO...]
#
# The scenarios are upgrades, quorum, scaling, recovery, login and secrets. By default, all of them run.
# Kubernetes runs in the sandbox of sandbox.sh, without a registry. The image gets the program KES instead of compiling
# it, and volumes are directories. Also needs micromamba, which installs Kubernetes and Helm from conda-forge.
set -euo pipefail
root=$(realpath "$(dirname "$0")/../../..")
[ -n "${KES_ISOLATED:-}" ] || exec "$root/scripts/testing/isolate.sh" --caches bash "$0" "$@"
[ $# -gt 0 ] || { sed -n '2,8s/^# \{0,1\}//p' "$0" >&2 && exit 2; }
kes=$(realpath -e "$1")
shift
[ $# -gt 0 ] || set -- upgrades quorum scaling recovery login secrets
cd "$root"
. cluster-tests/rigs/containers/sandbox.sh

require_sandbox
[ -e "$cache/kubernetes/bin/kubelet" ] || HOME=$cache MAMBA_ROOT_PREFIX=$cache/mamba micromamba create --quiet --yes \
    --prefix "$cache/kubernetes" --channel conda-forge kubernetes-{server,node,client}=1.34 kubernetes-helm=3 coredns
create_sandbox "kubernetes$(printf -- '-%s' "$@")"
cp "$kes" "$RUN/data/bin/kes"
run_in_sandbox cluster-tests/rigs/containers/kubernetes-checks.sh "$@"
