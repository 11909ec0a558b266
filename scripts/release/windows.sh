#!/usr/bin/env bash
# Builds the archive for Windows from the commit that is checked out: scripts/release/windows.sh FOLDER
#
# Runs on Linux. Needs rustup, Python, and the Debian package gcc-mingw-w64-x86-64-win32.
set -euo pipefail
dist=$(realpath -m "${1:?usage: $0 FOLDER}")
cd -P "$(dirname "$0")/../.."
. scripts/release/common.sh
. scripts/release/cross.sh

require_commit
install_targets "$windows_triple"
unset KES_COMMIT CFLAGS RUSTFLAGS "${!AWS_LC_@}" "${!RUSTC_@}"
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
CARGO_TARGET_DIR=$target CARGO_PROFILE_RELEASE_STRIP=symbols build_for_windows --release

work=$(mktemp -d "$target/archive.XXXXXX")
files=$work/$windows_name
mkdir -p "$files" "$dist"
cp "$target/$windows_triple/release/kes.exe" "$files"
write_manual "$windows_triple" "$files"
env -C "$work" python3 -m zipfile --create "$dist/$windows_name.zip" "$windows_name"
echo "$dist/$windows_name.zip"
