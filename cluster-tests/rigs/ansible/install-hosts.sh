#!/usr/bin/env bash
# Downloads what hosts.sh needs to the folder `hosts` of the target folder. It changes no package of this machine.
# Needs root, Go and debootstrap.
set -euo pipefail
[ -n "${KES_ISOLATED:-}" ] || exec "$(dirname "$0")/../../../scripts/testing/isolate.sh" --caches "$0"
cd "$(dirname "$0")/../../.."
. cluster-tests/rigs/packages/debian.sh
. scripts/testing/debian-packages.sh
cache=$(realpath -m "${CARGO_TARGET_DIR:-target}")/hosts
mkdir -p "$cache"

[ -x "$cache/nfpm" ] || (. scripts/release/common.sh && install_nfpm "$cache")
if [ ! -x "$cache/systemd/wrappers/systemd-nspawn" ]; then
    unpack_packages "$cache/systemd" '' systemd-container
    write_wrappers "$cache/systemd" bin/systemd-nspawn
fi
if [ ! -d "$cache/debian/release" ] || [ ! -x "$cache/debian/usr/bin/rsync" ]; then
    rm -rf --one-file-system "$cache/debian"
    create_debian "$cache/debian" openssh-server,python3,sudo,rpm,rsync
fi
