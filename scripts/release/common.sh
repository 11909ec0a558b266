# Functions of the release scripts. Source this file from the repository root. The functions that macos.sh calls must work
# with Bash 3.2 and BSD tools.

version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml | head -1)
# shellcheck disable=SC2034 # used by the scripts that source this file
macos_name=keswick-$version-darwin-arm64 windows_name=keswick-$version-windows-amd64

step() { printf '\n== %s (after %d:%02d)\n' "$*" $((SECONDS / 60)) $((SECONDS % 60)); }
fail() { echo "$*" >&2; exit 1; }

require_commit() {
    local changes
    changes=$(git status --porcelain)
    [ -z "$changes" ] || fail "there are changes without a commit: a release is built from a commit"
}

require_variables() { # NAME...
    local name
    for name in "$@"; do
        [ -n "${!name:-}" ] || fail "$name is not set: see 'Make a release' in scripts/README.md"
    done
}

# Writes the manual and the licences.
write_manual() { # TRIPLE FOLDER
    mkdir -p "$2/doc"
    cp LICENSE "$2"
    cp -R src/docs/* scripts/grafana/keswick.json scripts/prometheus/*.yml "$2/doc"
    cargo metadata --locked --format-version 1 --filter-platform "$1" |
        scripts/packages/licences.py >"$2/doc/third-party-licences.txt"
}

# Writes the files that accompany the program on Linux and macOS: man pages, completions, scripts and the manual.
write_documentation() { # KES TRIPLE FOLDER
    mkdir -p "$3"/{man,completions,ansible}
    "$1" man "$3/man"
    gzip -9n "$3"/man/*
    "$1" completion bash >"$3/completions/kes.bash"
    "$1" completion zsh >"$3/completions/_kes"
    "$1" completion fish >"$3/completions/kes.fish"
    cp scripts/read-snapshot.py "$3"
    cp -R scripts/ansible/* "$3/ansible"
    write_manual "$2" "$3"
}

install_nfpm() { GOBIN=$1 go install github.com/goreleaser/nfpm/v2/cmd/nfpm@v2.48.0; } # FOLDER

# Writes the changelog and the copyright file of the .deb package, and sets MAINTAINER. Needs SOURCE_DATE_EPOCH.
write_debian_files() { # LIST-OF-CHANGES FOLDER
    MAINTAINER=${MAINTAINER:-$(git log -1 --format='%an <%ae>')}
    {
        echo "keswick ($version-1) unstable; urgency=medium"
        echo
        fold -s -w 74 "$1" | sed '/^\* /!s/^/  /; s/^/  /; s/ *$//'
        echo
        echo " -- $MAINTAINER  $(date -R -d "@$SOURCE_DATE_EPOCH")"
    } | gzip -9n >"$2/changelog.Debian.gz"
    cat >"$2/copyright" <<END
Copyright $(date -d "@$SOURCE_DATE_EPOCH" +%Y) Keswick authors

Licensed under the Apache License, Version 2.0: /usr/share/common-licenses/Apache-2.0
The licences of the libraries in the program: /usr/share/doc/keswick/third-party-licences.txt
END
}

# Prints the checksums of all files in a release, except the list of checksums and its signature.
checksums() { # FOLDER
    (cd "$1" && printf '%s\0' * | grep -zvxE 'SHA256SUMS(\.minisig)?' | LC_ALL=C sort -z | xargs -0 sha256sum --)
}

# Fails unless FOLDER has exactly the files that were signed for this version with the key of MINISIGN_PUBLIC_KEY.
verify_release() { # FOLDER
    local comment
    comment=$(minisign -V -Q -P "$MINISIGN_PUBLIC_KEY" -m "$1/SHA256SUMS") ||
        fail "$1/SHA256SUMS has no valid signature for MINISIGN_PUBLIC_KEY"
    [ "$comment" = "Keswick $version" ] || fail "the signature is for '$comment', but this checkout is Keswick $version"
    checksums "$1" | diff "$1/SHA256SUMS" - >&2 || fail "the files in $1 differ from those that were signed"
}
