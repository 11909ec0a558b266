# Provides programs of Debian without installing or upgrading a package. Source it from the repository root.
: "${KES_ISOLATED:?}"

# Unpacks packages and their libraries into ROOT, without running their scripts, so no service starts.
# SOURCE is a line of a sources.list, or empty for the package sources of this machine.
unpack_packages() { # ROOT SOURCE PACKAGE...
    local root=$1 apt package
    rm -rf --one-file-system "$root"
    mkdir -p "$root"/{apt/{lists,archives}/partial,wrappers}
    # With an empty list of installed packages, apt downloads all dependencies, including the C library.
    : >"$root/apt/status"
    apt=(apt-get -qq -o Dir::State="$root/apt" -o Dir::State::status="$root/apt/status" -o Dir::Cache="$root/apt" -o Acquire::Languages=none)
    if [ -n "$2" ]; then
        echo "$2" >"$root/apt/sources.list"
        apt+=(-o Dir::Etc::sourcelist="$root/apt/sources.list" -o Dir::Etc::sourceparts=-)
    fi
    "${apt[@]}" update --error-on=any
    "${apt[@]}" install --download-only --no-install-recommends "${@:3}"
    for package in "$root"/apt/archives/*.deb; do
        case ${package##*/} in lib* | zlib* | openssl* | ceph* | radosgw* | mariadb* | systemd-container*) dpkg-deb --extract "$package" "$root" ;; esac
    done
    rm -r "$root/apt"
}

# Writes scripts to ROOT/wrappers that run programs with the libraries in ROOT. Each PROGRAM is a path below ROOT/usr.
write_wrappers() { # ROOT PROGRAM...
    local root=$1 folder libraries loader program
    folder=lib/$(uname -m)-linux-gnu
    libraries=$root/$folder:$root/usr/$folder:$root/usr/$folder/ceph:$root/usr/$folder/systemd
    loader=$(find "$root" -type f -path "*/$folder/ld-linux*.so.*")
    for program in "${@:2}"; do
        printf '#!/bin/bash\nexec %q --library-path %q %q "$@"\n' "$loader" "$libraries" "$root/usr/$program" \
            >"$root/wrappers/${program##*/}"
    done
    chmod +x "$root"/wrappers/*
}
