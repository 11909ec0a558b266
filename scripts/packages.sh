#!/usr/bin/env bash
# Builds the .deb and the .rpm package for this machine's architecture from a clone: scripts/packages.sh [PROGRAM]
#
# Writes keswick.deb and keswick.rpm to target/packages. With PROGRAM, it packs that file instead of compiling. Needs Rust, Go
# and Python. The packages require the version of the C library that the program needs, which is at most that of this machine.
set -euo pipefail
case ${1:-} in -*) sed -n '2,5s/^# \{0,1\}//p' "$0" && exit ;; esac
program=${1:+$(realpath -e "$1")}
cd "$(dirname "$0")/.."
. scripts/release/common.sh
for tool in cargo git go python3 strip; do command -v $tool >/dev/null || fail "install $tool first"; done

target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
install_nfpm "$target/release-tools/bin"
[ -n "$program" ] || cargo build --release --locked --bin kes

umask 022
files=$(mktemp -d)
trap 'scripts/testing/isolate.sh rm -rf "$files" 2>/dev/null || echo "you can delete $files"' EXIT
strip -o "$files/kes" "${program:-$target/release/kes}"
write_documentation "$files/kes" "$(rustc --print host-tuple)" "$files"
cp scripts/packages/{kes*,config.yml} "$files"

SOURCE_DATE_EPOCH=$(git log -1 --format=%ct)
write_debian_files <(echo "* Built from $(git describe --always --dirty).") "$files"
chmod -R u=rwX,go=rX "$files"

ARCH=$(go env GOHOSTARCH)
GLIBC=$(grep -aoE 'GLIBC_2\.[0-9]+' "$files/kes" | cut -d _ -f 2 | sort --version-sort | tail -n 1)
export ARCH GLIBC MAINTAINER SOURCE_DATE_EPOCH VERSION=$version FILES=$files DEBIAN_FILES=$files
mkdir -p "$target/packages"
for format in deb rpm; do
    "$target/release-tools/bin/nfpm" package --config scripts/packages/nfpm.yaml --target "$target/packages/keswick.$format"
done
