#!/usr/bin/env bash
# Builds the archive for macOS from the commit that is checked out: scripts/release/macos.sh FOLDER
#
# Needs a Mac with Apple silicon, Rust, and the command line tools of Xcode.
set -euo pipefail
dist=${1:?usage: $0 FOLDER}
[[ $dist == /* ]] || dist=$PWD/$dist
cd -P "$(dirname "$0")/../.."
. scripts/release/common.sh

[ "$(uname -sm)" = "Darwin arm64" ] ||
    fail "run this script on a Mac with Apple silicon: a released program must be linked against Apple's SDK"
require_commit
unset KES_COMMIT
umask 022

triple=aarch64-apple-darwin target=${CARGO_TARGET_DIR:-target}
MACOSX_DEPLOYMENT_TARGET=11.0 CARGO_PROFILE_RELEASE_STRIP=symbols \
    cargo build --release --locked --bin kes --target "$triple" --target-dir "$target"

work=$(mktemp -d "$target/archive.XXXXXX")
files=$work/$macos_name
mkdir -p "$files" "$dist"
cp "$target/$triple/release/kes" "$files"
write_documentation "$files/kes" "$triple" "$files"
chmod -R u=rwX,go=rX "$files"
# Without COPYFILE_DISABLE, tar adds metadata files whose names start with `._`.
COPYFILE_DISABLE=1 tar --no-xattrs --uid 0 --gid 0 --numeric-owner -czf "$dist/$macos_name.tar.gz" -C "$work" "$macos_name"
echo "$dist/$macos_name.tar.gz"
