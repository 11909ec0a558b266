#!/usr/bin/env bash
# Installs the clients that all.sh tests, in the versions of versions.sh and requirements.txt.
# Usage: cluster-tests/rigs/clients/install.sh CLIENTS [PART]...
# CLIENTS is the target folder. PART is programs, opentofu, spring, mongodb, kube-apiserver, apiserver-library or ceph; the default is all.
# Needs micromamba, Maven and Go, and for Ceph root and debootstrap.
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

install_ceph() { # ROOT
    [ -x "$1/usr/sbin/policy-rc.d" ] || debootstrap --variant=minbase "$debian_release" "$1"
    # Keep the packages from starting services.
    printf '#!/bin/sh\nexit 101\n' | install /dev/stdin "$1/usr/sbin/policy-rc.d"
    cp /etc/hosts "$1/etc"
    # Use apt, because debootstrap installs the dependencies of Ceph in the wrong order.
    DEBIAN_FRONTEND=noninteractive chroot "$1" apt-get install --yes --no-install-recommends \
        systemd-standalone-sysusers ceph-common ceph-mon ceph-osd radosgw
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
