#!/usr/bin/env bash
# Builds Helm from its Go module, and prints the path of the binary: scripts/helm/build.sh
#
# A Helm built this way assumes Kubernetes 1.20 unless you pass --kube-version.
set -euo pipefail
cd "$(dirname "$0")/../.."

version=v3.22.2
folder=$(realpath -m "${CARGO_TARGET_DIR:-target}")/helm
helm=$folder/helm-$version
if [ ! -x "$helm" ]; then
    mkdir -p "$folder"
    GOBIN=$folder go install -ldflags='-s -w' "helm.sh/helm/v3/cmd/helm@$version" >&2
    mv "$folder/helm" "$helm"
fi
echo "$helm"
