#!/usr/bin/env bash
# Tests `kes kubernetes-kms` with Kubernetes' own encryption code, while the key is rotated and one of three nodes is
# killed.
# Usage: scripts/front-ends/kubernetes.sh KES [VERSION]
# VERSION selects another release of k8s.io/apiserver than the one in go.mod, such as v0.29.6.
# Needs Go. Takes up to a minute, the time that an API server needs to notice a key rotation.
set -euo pipefail
[ -n "${KES_ISOLATED:-}" ] || exec "$(dirname "$0")/../isolate.sh" --caches bash "$0" "$@"
cd "$(dirname "$0")/../.."
kes=$(realpath "$1")
server=$(realpath -m "${CARGO_TARGET_DIR:-target}")/kubernetes

. scripts/front-ends/cluster.sh
module=scripts/front-ends/kubernetes
if [ -n "${2:-}" ]; then
    mkdir "$work/module"
    cp "$module/main.go" "$work/module"
    module=$work/module
    printf 'module kubernetes\ngo 1.22\nrequire k8s.io/apiserver %s\n' "$2" >"$module/go.mod"
    go -C "$module" mod tidy
fi
go -C "$module" build -o "$server" .
"$kes" key create kubernetes
# Use the configuration from the manual, with a different socket path.
sed -n '/^ *apiVersion: apiserver/,/^ *```/{/```/d;s/^   //p}' src/docs/kubernetes-secrets.md |
    sed "s|unix:///run/kes-kms|unix://$work|" >"$work/config.yml"
KES_SERVER=$second,https://127.0.0.1:$first "$kes" kubernetes-kms --key kubernetes --socket "$work/kms.sock" &
pids+=($!)
for attempt in $(seq 100); do
    [ ! -S "$work/kms.sock" ] || break
    [ "$attempt" -lt 100 ] || { echo "there is no socket" >&2; exit 1; }
    sleep 0.1
done
"$server" "$work/config.yml" "$kes key rotate kubernetes" "$kill_node"
