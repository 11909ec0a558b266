#!/usr/bin/env bash
# Installs the clients that all.sh tests, in the versions of versions.sh and requirements.txt.
# Usage: cluster-tests/rigs/clients/install.sh CLIENTS [PART]...
# CLIENTS is the target folder. PART is programs, opentofu, spring, mongodb, kube-apiserver, apiserver-library or ceph; the default is all.
# Needs micromamba, Maven and Go. The part ceph needs only apt and debian-archive-keyring.
set -euo pipefail
clients=$(realpath -m "${1:?name a folder for the clients}")
[ -n "${KES_ISOLATED:-}" ] || exec "$(dirname "$0")/../../../scripts/testing/isolate.sh" --caches --write "$clients" bash "$0" "$@"
cd "$(dirname "$0")/../../.."
. cluster-tests/rigs/clients/versions.sh

conda_environment() { # NAME PACKAGE...
    # micromamba writes a list of its environments to the home directory, which is read-only here.
    HOME=$clients micromamba create --yes --quiet --root-prefix "$clients/micromamba" --prefix "$clients/$1" \
        --override-channels --channel conda-forge "${@:2}"
}

build_apiserver_library() { # VERSION
    local source=cluster-tests/rigs/clients/kubernetes module=$clients/apiserver-library-$1
    mkdir -p "$module"
    cp "$source"/{main.go,go.mod,go.sum} "$module"
    if ! grep -q "k8s.io/apiserver v$1\$" "$module/go.mod"; then
        printf 'module kubernetes\ngo 1.22\nrequire k8s.io/apiserver v%s\n' "$1" >"$module/go.mod"
        go -C "$module" mod tidy
    fi
    # Build without optimization and debug information, which is faster.
    go -C "$module" build -buildvcs=false -gcflags='all=-N -l -dwarf=false' -ldflags=-w -o kubernetes .
}

# Unpacks Debian's packages of Ceph and its libraries, and writes a wrapper for each program to ROOT/wrappers.
# Keeps a complete installation of the same Debian release. Delete ROOT to get newer packages.
install_ceph() { # ROOT
    local root=$1 keyring=/usr/share/keyrings/debian-archive-keyring.gpg apt mirror package libraries loader program
    ! grep -qsx "$debian_release" "$root/installed" || return 0
    [ -e $keyring ] || { echo "$keyring is missing: install debian-archive-keyring" >&2 && exit 1; }
    rm -rf --one-file-system "$root"
    mkdir -p "$root"/{apt/{lists,archives}/partial,wrappers}
    mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
    echo "deb [signed-by=$keyring] ${mirror:-http://deb.debian.org/debian} $debian_release main" >"$root/apt/sources.list"
    # With an empty list of installed packages, apt downloads all dependencies, including the C library.
    : >"$root/apt/status"
    apt=(apt-get -qq -o Dir::State="$root/apt" -o Dir::State::status="$root/apt/status" -o Dir::Cache="$root/apt"
        -o Dir::Etc::sourcelist="$root/apt/sources.list" -o Dir::Etc::sourceparts=- -o Acquire::Languages=none)
    "${apt[@]}" update --error-on=any
    "${apt[@]}" install --download-only --no-install-recommends ceph-mon ceph-osd radosgw
    for package in "$root"/apt/archives/{lib,zlib,ceph,radosgw,openssl}*.deb; do dpkg-deb --extract "$package" "$root"; done
    rm -r "$root/apt"

    libraries=$root/usr/lib/$(uname -m)-linux-gnu
    loader=("$libraries"/ld-linux*.so.*)
    for program in ceph-mon ceph-osd monmaptool radosgw radosgw-admin; do
        printf '#!/bin/bash\nexec %q --library-path %q %q "$@"\n' "${loader[0]}" "$libraries:$libraries/ceph" "$root/usr/bin/$program" \
            >"$root/wrappers/$program"
        chmod +x "$root/wrappers/$program"
    done
    "$root/wrappers/radosgw" --version
    echo "$debian_release" >"$root/installed"
}

parts=("${@:2}")
[ $# -gt 1 ] || parts=(programs opentofu spring mongodb kube-apiserver apiserver-library ceph)
for part in "${parts[@]}"; do
    echo "== $part"
    case $part in
    programs)
        conda_environment programs "${conda_packages[@]}"
        "$clients/programs/bin/python" -m venv "$clients/python"
        "$clients/python/bin/pip" install --quiet --requirement cluster-tests/rigs/clients/requirements.txt
        ;;
    opentofu) conda_environment opentofu "opentofu=$opentofu_version" ;;
    spring)
        install -D cluster-tests/rigs/clients/spring/pom.xml "$clients/spring/pom.xml"
        mvn --quiet --batch-mode --file "$clients/spring" -Dmaven.repo.local="$clients/maven" dependency:copy-dependencies -DoutputDirectory=.
        ;;
    mongodb) conda_environment mongodb "mongodb=$mongodb_version" ;;
    kube-apiserver)
        for version in "${kube_apiserver_versions[@]}"; do
            conda_environment "kube-apiserver-$version" --no-deps kubernetes-{server,client}="$version"
        done
        ;;
    apiserver-library)
        for version in "${apiserver_library_versions[@]}"; do build_apiserver_library "$version"; done
        ;;
    ceph) install_ceph "$clients/ceph" ;;
    *) echo "no such part: $part" >&2 && exit 2 ;;
    esac
done
