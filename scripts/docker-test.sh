#!/usr/bin/env bash
# Runs the commands of "With Docker" in src/docs/object-storage.md as they stand there: scripts/docker-test.sh
#
# Needs Docker with Compose, and the ports of docker-compose.yml. Leaves another cluster of this folder
# alone: it must be stopped, but not deleted.
set -euo pipefail
cd "$(dirname "$0")/.."

export COMPOSE_PROJECT_NAME=keswick-test
commands=$(awk '/^## /{here = /With Docker/} /^```/{code = here && /^```sh/; next} code' src/docs/object-storage.md)
expected=('^● healthy' '^another-key$' 'SSE-KMS \(arn:aws:kms:minio-default\)' '^hello$')

remove() { docker compose --profile minio down -v --remove-orphans; }
trap remove EXIT
output=$(scripts/isolate.sh --write "${DOCKER_CONFIG:-$HOME/.docker}" bash -euxo pipefail -c "$commands" 2>&1 | tee /dev/stderr)
printed=$(grep -v '^+' <<<"$output") # not the traces of `bash -x`
for pattern in "${expected[@]}"; do
    grep -qE "$pattern" <<<"$printed" || { echo "not printed: $pattern" >&2; exit 1; }
done
echo "the commands of src/docs/object-storage.md work"
