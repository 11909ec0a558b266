# Installs programs from conda-forge. Source it from the repository root.

# Installs the packages in conda/NAME below the target folder, and prints the directory of their programs.
# Needs neither micromamba nor write access if the same list of packages is already installed.
# Each step checks its own result, because `set -e` has no effect inside `$(...)`.
conda_install() { # NAME PACKAGE=VERSION...
    if [ $# -lt 2 ] || [[ ! $1 =~ ^[[:alnum:]][[:alnum:]._-]*$ ]]; then
        echo "usage: conda_install NAME PACKAGE=VERSION..." >&2
        return 2
    fi
    local prefix
    prefix=$(realpath -m "${CARGO_TARGET_DIR:-$PWD/target}/conda/$1") || return
    shift
    if ! conda_is_installed "$prefix" "$@" && ! conda_create "$prefix" "$@" >&2; then
        echo "can't install $* from conda-forge" >&2
        return 1
    fi
    echo "$prefix/bin"
}

conda_is_installed() { # PREFIX PACKAGE=VERSION...
    [ -d "$1/bin" ] && [ "$(cat "$1/installed-packages" 2>/dev/null)" = "${*:2}" ]
}

conda_create() { # PREFIX PACKAGE=VERSION...
    command -v micromamba >/dev/null || { echo "micromamba is missing: install it, and add it to PATH"; return 1; }
    mkdir -p "${1%/*}" || return
    {
        flock 8 || return
        # Another process may have installed the packages while this one waited for the lock.
        if conda_is_installed "$@"; then return 0; fi
        [ ! -e "$1" ] || scripts/testing/isolate.sh --write "${1%/*}" rm -rf "$1/installed-packages" "$1" || return
        micromamba create --quiet --yes --prefix "$1" --override-channels --channel conda-forge "${@:2}" || return
        # Write the list last, so that an interrupted installation is repeated.
        echo "${*:2}" >"$1/installed-packages"
    } 8>"$1.lock"
}
