#!/usr/bin/env bash
# Adds the archives for macOS and Windows to the checksums of a release, and signs them: scripts/release/sign.sh FOLDER
#
# FOLDER has the output of scripts/release.sh, macos.sh and windows.sh. Needs minisign, MINISIGN_SECRET_KEY, MINISIGN_PUBLIC_KEY and,
# if the secret key is encrypted, MINISIGN_PASSWORD. scripts/README.md describes these variables.
set -euo pipefail
dist=$(realpath "${1:?usage: $0 FOLDER}")
cd "$(dirname "$0")/../.."
. scripts/release/common.sh

require_variables MINISIGN_SECRET_KEY MINISIGN_PUBLIC_KEY
[ -f "$dist/keswick-$version-image.tar" ] || fail "$dist has no release of version $version: run scripts/release.sh"
[ -f "$dist/$macos_name.tar.gz" ] || fail "$dist lacks $macos_name.tar.gz: run scripts/release/macos.sh on a Mac"
[ -f "$dist/$windows_name.zip" ] || fail "$dist lacks $windows_name.zip: run scripts/release/windows.sh"

sums=$(checksums "$dist")
for_linux() { awk -v macos="$macos_name.tar.gz" -v windows="$windows_name.zip" '$2 != macos && $2 != windows'; }
diff <(for_linux <"$dist/SHA256SUMS") <(for_linux <<<"$sums") >&2 ||
    fail "the files in $dist differ from those that scripts/release.sh has built"
echo "$sums" >"$dist/SHA256SUMS"

# Pass the key and its password through pipes, so that they appear neither on the disk nor in the list of processes.
minisign -S -s <(printf '%s\n' "$MINISIGN_SECRET_KEY") -t "Keswick $version" -m "$dist/SHA256SUMS" \
    < <(printf '%s\n' "${MINISIGN_PASSWORD:-}") || fail "can't sign: check MINISIGN_SECRET_KEY and MINISIGN_PASSWORD"
verify_release "$dist"
echo "signed $dist/SHA256SUMS"
