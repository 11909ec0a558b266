#!/usr/bin/env bash
# Runs the README's test command for the last commit, on a machine that is unlike that of CI. Needs root.
#
#     cluster-tests/rigs/other-machine/check.sh [ARGUMENT OF CARGO TEST]...
#
# The user has no privileges, 1024 open files, and the variables of the quick start and of a proxy. The machine has 64
# processors, no IPv6, and another time zone and locale. The checkout has a space in its path, and core.autocrlf=true.
set -euo pipefail
root=$(realpath "$(dirname "$0")/../../..")
cd "$root"
if [ -z "${KES_ISOLATED:-}" ]; then
    cargo fetch --locked
    exec scripts/testing/isolate.sh --loopback --caches cluster-tests/rigs/other-machine/check.sh "$@"
fi
user=65534 processors=64
cache=$(realpath -m "${CARGO_TARGET_DIR:-target}")/other-machine

checkout="$cache/my projects/keswick"
git init --quiet "$checkout"
git -C "$checkout" fetch --quiet --update-shallow "$root" HEAD
git -C "$checkout" -c core.autocrlf=true checkout --quiet --force FETCH_HEAD
cc -shared -fPIC -DPROCESSORS=$processors -o "$cache/machine.so" cluster-tests/rigs/other-machine/machine.c
install -d -o $user "$checkout/target" "$cache"/{rust,home{,/.cargo{,/registry{,/index,/cache}}}}

# The user may be unable to enter the directories of root, so mount what it needs below /srv.
mount --bind "$(rustc --print sysroot)" "$cache/rust"
for part in index cache; do mount --bind "${CARGO_HOME:-$HOME/.cargo}/registry/$part" "$cache/home/.cargo/registry/$part"; done
mount --rbind "$cache" /srv
cd "/srv/my projects/keswick"

as_user() {
    setpriv --reuid $user --regid $user --clear-groups env -i HOME=/srv/home PATH=/srv/rust/bin:/usr/bin:/bin \
        CARGO_NET_OFFLINE=true CARGO_INCREMENTAL=0 TZ=Asia/Tokyo LANG=tr_TR.UTF-8 {https,http}_proxy=http://127.0.0.1:9 \
        KES_SERVER=https://127.0.0.1:7373 KES_API_KEY="kes:v1:$(head -c 33 /dev/zero | base64)" KES_CA_FILE=/srv/home/servers.crt "$@"
}
umask 077
ulimit -n 1024

# Build with the real processors. The test `server::threads` proves that the servers see the simulated ones.
as_user cargo test --locked --quiet --no-run
as_user LD_PRELOAD=/srv/machine.so KES_TEST_PROCESSORS=$processors CARGO_BUILD_JOBS="$(nproc)" cargo test --locked "$@"
