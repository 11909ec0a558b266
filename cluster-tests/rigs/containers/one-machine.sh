#!/usr/bin/env bash
# Tests guide/one-machine.md with a real Docker engine, in the sandbox of sandbox.sh. The image gets the program KES instead
# of compiling it. RELEASED_KES is the program from which it upgrades. The exit code is 77 if the sandbox can't start.
# Usage: cluster-tests/rigs/containers/one-machine.sh KES MINIO MC RELEASED_KES [life-cycle|lost-files|static-key|host-network]...
set -euo pipefail
root=$(realpath "$(dirname "$0")/../../..")
[ -n "${KES_ISOLATED:-}" ] || exec "$root/scripts/testing/isolate.sh" --caches bash "$0" "$@"
[ $# -ge 4 ] || { sed -n 's/^# Usage/Usage/p' "$0" >&2 && exit 2; }
mapfile -t programs < <(realpath "${@:1:4}")
cd "$root"
. cluster-tests/rigs/containers/sandbox.sh

require_sandbox
create_sandbox one-machine
names=(kes minio mc kes-released)
for index in "${!names[@]}"; do cp "${programs[index]}" "$RUN/data/bin/${names[index]}"; done
run_in_sandbox cluster-tests/rigs/containers/one-machine-checks.sh "${@:5}"
