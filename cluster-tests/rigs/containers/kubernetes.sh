#!/usr/bin/env bash
# Tests the Helm chart and the KMS provider on a real Kubernetes of one machine, with the commands of the manual.
#
#     cluster-tests/rigs/containers/kubernetes.sh KES PREVIOUS_KES MINIO MC BAO [SCENARIO...]
#
# The scenarios are guide, upgrades, released, stopped, machines, quorum, scaling, recovery, certificates, login, minio,
# losses, ways-back and secrets. By default, all run.
# Kubernetes runs in the sandbox of sandbox.sh, without a registry. The image gets the program KES instead of compiling
# it, and volumes are directories. Also needs micromamba, which installs Kubernetes and Helm from conda-forge.
set -euo pipefail
root=$(realpath "$(dirname "$0")/../../..")
[ -n "${KES_ISOLATED:-}" ] || exec "$root/scripts/testing/isolate.sh" --caches bash "$0" "$@"
[ $# -ge 5 ] || { sed -n '2,9s/^# \{0,1\}//p' "$0" >&2 && exit 2; }
kes=$(realpath -e "$1") previous=$(realpath -e "$2") minio=$(realpath -e "$3") mc=$(realpath -e "$4") bao=$(realpath -e "$5")
shift 5
[ $# -gt 0 ] || set -- guide upgrades released stopped machines quorum scaling recovery certificates login minio losses ways-back secrets
cd "$root"
. cluster-tests/rigs/containers/sandbox.sh

require_sandbox
[ -e "$cache/kubernetes/bin/kubelet" ] || HOME=$cache MAMBA_ROOT_PREFIX=$cache/mamba micromamba create --quiet --yes \
    --prefix "$cache/kubernetes" --channel conda-forge kubernetes-{server,node,client}=1.34 kubernetes-helm=3 coredns
create_sandbox "kubernetes$(printf -- '-%s' "$@")"
cp "$kes" "$RUN/data/bin/kes"
cp "$minio" "$mc" "$RUN/data/bin"
# The sandbox has no Python, so take the program itself instead of its package's launcher.
[ "$(head -c 2 "$bao")" != '#!' ] || bao=$(find "${bao%/bin/*}/lib" -type f -name 'bao*' -size +20M)
install "$bao" "$RUN/data/bin/bao"

. cluster-tests/rigs/compatibility/releases.sh
install "$previous" "$RUN/data/bin/kes-released"
git archive --prefix released-chart/ "$previous_commit:scripts/helm/keswick" | tar -x -C "$RUN/data"
run_in_sandbox cluster-tests/rigs/containers/kubernetes-checks.sh "$@"
