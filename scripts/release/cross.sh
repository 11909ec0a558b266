# Compiles the program for Linux on any architecture, and for Windows. Source this file from the repository root.

# Installs Zig, which compiles the C code and links, in the folder TOOLS, and adds it to PATH.
install_zig() { # TOOLS
    [ -x "$1/bin/pip" ] || python3 -m venv "$1"
    "$1/bin/pip" install --quiet --disable-pip-version-check cargo-zigbuild==0.24.0 ziglang==0.15.2
    export PATH=$1/bin:$PATH
}

install_targets() { rustup --quiet target add "$@"; } # TRIPLE...

# Builds TRIPLE/release/kes in the target folder. It links against glibc 2.17 (2012), and runs with every later version.
build_for_linux() { # TRIPLE
    cargo-zigbuild zigbuild --release --locked --bin kes --target "$1.2.17"
}

windows_triple=x86_64-pc-windows-gnu

# Builds kes.exe below $windows_triple in the target folder. Needs MinGW.
build_for_windows() { # [OPTION OF CARGO]...
    cargo build --locked --bin kes --target "$windows_triple" "$@"
}
