#!/usr/bin/env bash
# Checks on Linux that `kes` compiles for macOS: scripts/testing/macos.sh [--link]
#
# Runs Clippy for aarch64-apple-darwin. With --link, it also links the program against stand-ins for Apple's SDK, which
# finds calls to functions that macOS lacks. That program must never be shipped, so the script deletes it.
#
# Needs rustup and Python with `venv`. All other tools are installed in the target folder.
set -euo pipefail
[[ $* =~ ^(--link)?$ ]] || { echo "usage: $0 [--link]" >&2; exit 2; }
cd "$(dirname "$0")/../.."
. scripts/release/cross.sh

triple=aarch64-apple-darwin
install_targets "$triple"
CARGO_TARGET_DIR=$(realpath -m "${CARGO_TARGET_DIR:-target}/macos")
tools=$CARGO_TARGET_DIR/tools sdk=$CARGO_TARGET_DIR/stand-ins
install_zig "$tools"
export CARGO_TARGET_DIR CPATH=$sdk/include

# mimalloc includes two headers that Zig lacks.
mkdir -p "$sdk/include/CommonCrypto" "$sdk/lib"
echo '#define kCCSuccess 0' >"$sdk/include/CommonCrypto/CommonCryptoError.h"
printf '#include <stddef.h>\nint CCRandomGenerateBytes(void *bytes, size_t count);\n' >"$sdk/include/CommonCrypto/CommonRandom.h"

# Cargo compares only file times, so it could reuse the results of another checkout.
scripts/testing/isolate.sh --caches cargo clean --quiet --locked --workspace --target "$triple"
cargo-zigbuild clippy --locked --target "$triple" -p keswick --bin kes -- -D warnings
echo "kes passes Clippy for $triple"
[ $# = 1 ] || exit 0

# Writes a stand-in for a framework. It exports the names that the framework's crate declares.
framework() { # NAME CRATE
    local names
    names=$(grep -rhoP '^\s*pub (fn|static( mut)?) \K(k?(CF|Sec|SSL|CMS)|Authorization)\w+' \
        "${CARGO_HOME:-$HOME/.cargo}"/registry/src/*/"$2"-[0-9]*/src | sort -u | sed 's/^/_/' | paste -sd,)
    mkdir -p "$sdk/$1.framework"
    printf '%s\n' '--- !tapi-tbd' 'tbd-version: 4' 'targets: [ arm64-macos ]' \
        "install-name: '/System/Library/Frameworks/$1.framework/Versions/A/$1'" \
        'exports:' '  - targets: [ arm64-macos ]' "    symbols: [ ${names//,/, } ]" '...' >"$sdk/$1.framework/$1.tbd"
}
framework Security security-framework-sys
framework CoreFoundation core-foundation-sys
zig=$(python -c 'import ziglang; print(ziglang.__path__[0])')
for name in System c m iconv; do cp "$zig/lib/libc/darwin/libSystem.tbd" "$sdk/lib/lib$name.tbd"; done

# Zig's linker fails on the stand-ins without a message. The compiler's warning about the missing SDK is expected.
cargo-zigbuild rustc --locked --target "$triple" -p keswick --bin kes -- -C linker=rust-lld -L "$sdk/lib" -L "framework=$sdk"
scripts/testing/isolate.sh --caches cargo clean --quiet --locked -p keswick --target "$triple"
echo "kes links for $triple"
