#!/usr/bin/env bash
# Checks the files of a release as a user would use them: cluster-tests/rigs/packages/check.sh FOLDER
#
# Needs root, and the programs that `.ci/run packages` installs.
set -euo pipefail
cd "$(dirname "$0")/../../.."
dist=$(realpath "$1")
here=cluster-tests/rigs/packages
. cluster-tests/rigs/packages/debian.sh

. cluster-tests/rigs/common/checks.sh

work=$(mktemp -d)
# Use --one-file-system, because debootstrap may leave this machine's devices mounted below $work.
trap 'scripts/testing/isolate.sh rm -rf --one-file-system "$work"' EXIT

step "checksums"
(cd "$dist" && sha256sum --check --quiet SHA256SUMS)

step "packages"
lintian --fail-on error "$dist"/*.deb
for package in "$dist"/*.rpm; do rpm --checksig --nosignature "$package"; done

step "exposure of the service, in tenths"
mkdir -p "$work/unit"
for unit in kes.service kes-sidecar@.service kes-backup.service kes-backup-prune.service; do
    sed "s|^ExecStart=.*|ExecStart=/bin/true|; /^Documentation=/d" "scripts/packages/$unit" >"$work/unit/kes.service"
    systemd-analyze verify "$work/unit/kes.service"
    systemd-analyze security --offline=true --threshold=20 --no-pager "$work/unit/kes.service" | tail -1
done

step "libraries: glibc 2.17 at most"
for archive in "$dist"/*-linux-*.tar.gz; do
    tar -xf "$archive" -C "$work"
    program=$work/$(basename "$archive" .tar.gz)/kes
    [ -x "${program%/*}/read-snapshot.py" ] || fail "$archive lacks read-snapshot.py"
    newest=$(readelf --version-info "$program" | grep -o 'GLIBC_[0-9.]*' | sort -uV | tail -1)
    echo "$(basename "$archive"): $newest"
    [ "$(printf 'GLIBC_2.17\n%s\n' "$newest" | sort -V | tail -1)" = GLIBC_2.17 ] || fail "too new"
done

step "image"
$here/check-image.sh "$work/keswick-"*"-linux-$(dpkg --print-architecture)/kes" "$dist"/*-image.tar

step "a minimal Debian with systemd"
root=$work/debian
create_debian "$root" rpm
cp "$dist"/*"$(dpkg --print-architecture)".deb "$dist"/*"$(uname -m)".rpm $here/check-service.sh \
    src/docs/start/installation.md src/docs/deploy/sidecar.md "$root/release"
run_in_debian "$root" /release/check-service.sh

step "the service after a power failure"
$here/check-start-order.sh "$work/keswick-"*"-linux-$(dpkg --print-architecture)/kes" 60
