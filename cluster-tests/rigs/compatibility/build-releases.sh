#!/usr/bin/env bash
# Provides DIRECTORY/COMMIT/kes.xz for the last release in cluster-tests/rigs/compatibility/releases.
# Usage: cluster-tests/rigs/compatibility/build-releases.sh DIRECTORY [PUBLISHED]
#
# Copies PUBLISHED/COMMIT/kes.xz if that file exists. Otherwise builds the program from its commit, unless DIRECTORY
# already has it. The build is not optimized, but like a release it has none of the hooks for tests.
set -euo pipefail
[ $# -ge 1 ] || { sed -n 's/^# Usage/Usage/p' "$0" >&2 && exit 2; }
root=$(realpath "$(dirname "$0")/../../..") directory=$(realpath -m "$1") published=${2:-}
[ -n "${KES_ISOLATED:-}" ] || exec "$root/scripts/testing/isolate.sh" --caches --write "$directory" bash "$0" "$@"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

. "$root/cluster-tests/rigs/compatibility/releases.sh"
program=$directory/$previous_commit/kes.xz
mkdir -p "${program%/*}"
# Suites that start at the same time would write the same temporary file.
exec 8<"${program%/*}" && flock 8
if [ -n "$published" ] && [ -f "$published/$previous_commit/kes.xz" ]; then
    cat "$published/$previous_commit/kes.xz" >"$program.tmp"
elif [ -f "$program" ]; then
    exit
else
    git -C "$root" cat-file -e "$previous_commit^{commit}" ||
        { echo "this clone lacks $previous_commit, the commit of release $previous_version: run 'git fetch --unshallow'" >&2 && exit 1; }
    echo "building $previous_version"
    git -C "$root" archive "$previous_commit" | tar -x -C "$work"
    env -C "$work" KES_COMMIT="$previous_commit" CARGO_PROFILE_DEV_DEBUG_ASSERTIONS=false CARGO_PROFILE_DEV_DEBUG=false \
        CARGO_PROFILE_DEV_OPT_LEVEL=0 cargo build --locked --quiet --bin kes --target-dir "$work/target"
    xz -0 <"$work/target/debug/kes" >"$program.tmp"
fi
mv "$program.tmp" "$program"
