# Compiles the program for Linux on any architecture, and for Windows. Source this file from the repository root.

. scripts/testing/conda.sh

# Installs Zig, which compiles the C code and links, in the folder TOOLS, and adds it to PATH.
install_zig() { # TOOLS
    [ -x "$1/bin/pip" ] || python3 -m venv "$1"
    "$1/bin/pip" install --quiet --disable-pip-version-check cargo-zigbuild==0.24.0 ziglang==0.15.2
    export PATH=$1/bin:$PATH
}

# Installs rustup's standard libraries for the targets. Without access to them, it selects conda-forge's compiler and
# sets `lacks_rustup`. The builds then compile the library for other targets, which is an unstable feature.
install_targets() { # TRIPLE...
    local compiler
    lacks_rustup=''
    timeout 60 rustup --quiet target add "$@" && return

    echo "rustup can't install the targets: using the compiler of conda-forge" >&2
    # The version of scripts/Dockerfile.
    compiler=$(conda_install rust-with-sources rust=1.95.0 rust-src=1.95.0)
    export PATH=$compiler:$PATH
    lacks_rustup=1
}

# Builds TRIPLE/release/kes in the target folder. It links against glibc 2.17 (2012), and runs with every later version.
build_for_linux() { # TRIPLE
    local build=(cargo-zigbuild zigbuild --release --locked --bin kes --target "$1.2.17")
    if [[ -z $lacks_rustup || $1 == "$(rustc --print host-tuple)" ]]; then
        "${build[@]}"
    else
        RUSTC_BOOTSTRAP=1 "${build[@]}" -Zbuild-std=std,panic_unwind
    fi
}

windows_triple=x86_64-pc-windows-gnu

# Builds kes.exe below $windows_triple in the target folder. Needs MinGW.
build_for_windows() { # [OPTION OF CARGO]...
    local build=(cargo build --locked --bin kes --target "$windows_triple" "$@") library name
    if [ -z "$lacks_rustup" ]; then
        "${build[@]}"
        return
    fi

    # The build of the standard library leaves out these two files.
    library=$(rustc --print sysroot)/lib/rustlib
    mkdir -p "$library/$windows_triple/lib"
    for name in rsbegin rsend; do
        RUSTC_BOOTSTRAP=1 rustc --target "$windows_triple" --emit=obj -o "$library/$windows_triple/lib/$name.o" \
            "$library/src/rust/library/rtstartup/$name.rs" || return
    done
    RUSTC_BOOTSTRAP=1 "${build[@]}" -Zbuild-std=std,panic_unwind
}
