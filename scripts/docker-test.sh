#!/usr/bin/env bash
# Runs the commands of the section "With Docker" in src/docs/object-storage.md verbatim: scripts/docker-test.sh
#
# Needs Docker with Compose, and the ports in docker-compose.yml must be free. If you run a cluster from that file, stop
# it first. You don't need to delete it: the test uses a separate Compose project.
set -euo pipefail
cd "$(dirname "$0")/.."

export COMPOSE_PROJECT_NAME=keswick-test
commands=$(awk '/^## /{here = /With Docker/} /^```/{code = here && /^```sh/; next} code' src/docs/object-storage.md)
expected=('^● healthy' '^another-key$' 'SSE-KMS \(arn:aws:kms:minio-default\)' '^hello$')

remove() { docker compose --profile minio down -v --remove-orphans; }
trap remove EXIT
output=$(scripts/isolate.sh --write "${DOCKER_CONFIG:-$HOME/.docker}" bash -euxo pipefail -c "$commands" 2>&1 | tee /dev/stderr)
printed=$(grep -v '^+' <<<"$output") # drop the trace lines of `bash -x`
for pattern in "${expected[@]}"; do
    grep -qE "$pattern" <<<"$printed" || { echo "not printed: $pattern" >&2; exit 1; }
done
echo "the commands of src/docs/object-storage.md work"
