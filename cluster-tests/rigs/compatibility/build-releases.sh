#!/usr/bin/env bash
# Provides DIRECTORY/COMMIT/kes.xz for each release in cluster-tests/rigs/compatibility/releases.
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
for version in $(released_versions); do
    commit=$(commit_of_release "$version")
    program=$directory/$commit/kes.xz
    mkdir -p "$directory/$commit"
    if [ -n "$published" ] && [ -f "$published/$commit/kes.xz" ]; then
        cat "$published/$commit/kes.xz" >"$program.tmp"
    elif [ -f "$program" ]; then
        continue
    else
        git -C "$root" cat-file -e "$commit^{commit}" ||
            { echo "this clone lacks $commit, the commit of release $version: run 'git fetch --unshallow'" >&2 && exit 1; }
        echo "building $version"
        mkdir "$work/$commit"
        # The releases share their compiled dependencies. New file times make cargo compile each release's own code.
        git -C "$root" archive "$commit" | tar -x --touch -C "$work/$commit"
        env -C "$work/$commit" KES_COMMIT="$commit" CARGO_PROFILE_DEV_DEBUG_ASSERTIONS=false CARGO_PROFILE_DEV_DEBUG=false \
            CARGO_PROFILE_DEV_OPT_LEVEL=0 cargo build --locked --quiet --bin kes --target-dir "$work/target"
        xz -0 <"$work/target/debug/kes" >"$program.tmp"
    fi
    mv "$program.tmp" "$program"
done
