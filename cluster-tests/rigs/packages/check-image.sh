#!/usr/bin/env bash
# Checks the container image, as part of check.sh: check-image.sh KES IMAGE
#
# Runs a server the way MinIO KES deployments do: as an arbitrary user, on a read-only file system, with a relative
# configuration path. The binary KES is the client. Binaries for other architectures run under emulation, with the
# libraries of the image.
set -euo pipefail
kes=$(realpath "$1")
image=$(realpath "$2")
isolate=$(realpath "$(dirname "$0")/../../../scripts/testing/isolate.sh")

work=$(mktemp -d)
# Keep podman's data in the temporary folder. Use runc, because the default, crun, doesn't run on every machine.
printf '[storage]\ndriver = "vfs"\ngraphroot = "%s"\nrunroot = "%s"\n' "$work/storage" "$work/run" >"$work/storage.conf"
export CONTAINERS_STORAGE_CONF=$work/storage.conf
podman() { command podman --runtime runc "$@"; }
server=
stop() {
    [ -z "$server" ] || kill "$server" 2>/dev/null || true
    podman rm --all --force --time 5 >/dev/null
    "$isolate" rm -rf "$work"
}
trap stop EXIT

port=17373
export KES_SERVER=https://127.0.0.1:$port
KES_API_KEY=$("$kes" identity)
export KES_API_KEY SSL_CERT_FILE=$work/config/server.crt
mkdir "$work/config" "$work/keys"
"$kes" identity new --key "$work/config/server.key" --cert "$SSL_CERT_FILE" --ip 127.0.0.1 >/dev/null
config() { # folder of the configuration, folder of the keys
    cat <<END
address: 127.0.0.1:$port
admin: { identity: $("$kes" identity of "$KES_API_KEY") }
tls: { key: $1/server.key, cert: $1/server.crt }
keystore: { fs: { path: $2 } }
END
}
config config /var/lib/kes >"$work/config/config.yml"
config "$work/config" "$work/keys" >"$work/emulated.yml"
chown -R 12345:12345 "$work/config"

ready() {
    for _ in $(seq 600); do
        "$kes" status --check ready 2>/dev/null && return
        sleep 0.1
    done
    echo "the server is not ready" >&2
    return 1
}

name=$(podman load --quiet --input "$image" | sed 's/^Loaded image: //')
podman run --detach --pull never --name kes --read-only --read-only-tmpfs=false --user 12345:12345 --cap-drop all --network host \
    --ulimit nofile=4096:4096 --ulimit nproc=4096:4096 --volume "$work/config:/config:ro" \
    "$name" server --config=config/config.yml >/dev/null
ready || { podman logs kes >&2; exit 1; }
"$kes" key create in-a-container
podman exec kes /kes status --check live --insecure --server "127.0.0.1:$port"
podman restart --time 5 kes >/dev/null
ready
"$kes" key dek in-a-container >/dev/null
podman stop --time 5 kes >/dev/null
podman logs kes

for arch in ${ARCHS:-amd64 arm64}; do
    [ "$arch" != "$(dpkg --print-architecture)" ] || continue
    case $arch in amd64) emulator=qemu-x86_64-static ;; arm64) emulator=qemu-aarch64-static ;; esac
    podman create --pull never --name files --arch "$arch" \
        "$(podman pull --quiet --arch "$arch" "oci-archive:$image")" >/dev/null
    mkdir "$work/root"
    podman export files | tar -x -C "$work/root"
    emulated=("$emulator" -L "$work/root" "$work/root/usr/bin/kes")
    "${emulated[@]}" --version
    "${emulated[@]}" server --config "$work/emulated.yml" &
    server=$!
    ready
    "${emulated[@]}" key create emulated
    "${emulated[@]}" key dek emulated >/dev/null
    "$kes" key ls
done
