# Unpacks qemu-user and a C library for arm64 below the target folder, and adds qemu to PATH. Source it from the repository root.
# An installation would register qemu with the kernel, for the whole machine.
qemu_root=$(realpath -m "${CARGO_TARGET_DIR:-target}/qemu")
if [ ! -e "$qemu_root/unpacked" ]; then
    mkdir -p "$qemu_root/packages"
    apt-get -qq update
    # From Debian 13 on, qemu-user-static has only links to the programs of qemu-user.
    env -C "$qemu_root/packages" apt-get -qq -o "APT::Sandbox::User=$(id -un)" download \
        qemu-user qemu-user-static libc6-arm64-cross libgcc-s1-arm64-cross
    for package in "$qemu_root"/packages/*.deb; do dpkg-deb -x "$package" "$qemu_root"; done
    touch "$qemu_root/unpacked"
fi
export PATH=$PATH:$qemu_root/usr/bin

# Writes a script that runs an arm64 program under qemu.
write_emulated() { # PROGRAM SCRIPT
    local program command
    program=$(realpath -e "$1")
    command=("$qemu_root/usr/bin/qemu-aarch64-static" -L "$qemu_root/usr/aarch64-linux-gnu" "$program")
    printf '#!/bin/bash\nexec%s "$@"\n' "$(printf ' %q' "${command[@]}")" >"$2"
    chmod +x "$2"
}
