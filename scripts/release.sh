#!/usr/bin/env bash
# Builds a release for Linux from the commit that is checked out: scripts/release.sh [FOLDER]
#
# Writes the program, .deb and .rpm packages, a container image, SBOMs, release notes and checksums to FOLDER (default
# target/dist). The build is reproducible: the same commit and rustc give the same files in any checkout.
#
# Needs rustup, Go, Python with `venv`, and Debian or Ubuntu, because apt downloads the image's C library. All other
# tools are downloaded in pinned versions. ARCHS=amd64 builds for a single architecture, which must be this machine's.
# MAINTAINER='NAME <ADDRESS>' sets the maintainer of the packages (default: the author of the commit).
set -euo pipefail
dist=${1:+$(realpath -m "$1")}
# Resolve symbolic links, so that $PWD matches the paths that the compilers see.
cd -P "$(dirname "$0")/.."
. scripts/release/common.sh
. scripts/release/cross.sh

# Pinned packages for the image's C library and CA certificates. When Debian replaces a version, apt no longer finds the
# old one, and the image gets the current versions until you update them here.
debian=trixie
debian_version=13
debian_packages=(libc6=2.41-12+deb13u5 libgcc-s1=14.2.0-19 gcc-14-base=14.2.0-19 ca-certificates=20250419+deb13u1)

read -ra archs <<<"${ARCHS:-amd64 arm64}"
declare -A cpus=([amd64]=x86_64 [arm64]=aarch64)
triples=()
for arch in "${archs[@]}"; do triples+=("${cpus[$arch]}-unknown-linux-gnu"); done

require_commit
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
dist=${dist:-$target/dist}
# The contents of the output folder are deleted, so it must be empty or hold an earlier release.
[ -z "$(ls -A "$dist" 2>/dev/null)" ] || [ -e "$dist/RELEASE-NOTES.md" ] || fail "there is something else in $dist"
SOURCE_DATE_EPOCH=$(git log -1 --format=%ct)
export SOURCE_DATE_EPOCH LC_ALL=C TZ=UTC
umask 022

# Unset variables from the caller's environment that would affect the build.
unset KES_COMMIT {,HOST_,TARGET_}CFLAGS CXXFLAGS "${!AWS_LC_@}" "${!CARGO_PROFILE_@}" "${!CARGO_BUILD_@}" "${!RUSTC_@}"
cargo_home=$(realpath "${CARGO_HOME:-$HOME/.cargo}")
RUSTFLAGS="--remap-path-prefix=$PWD=/keswick --remap-path-prefix=$target=/target --remap-path-prefix=$cargo_home=/cargo"
CFLAGS="-ffile-prefix-map=$PWD=/keswick -ffile-prefix-map=$target=/target -ffile-prefix-map=$cargo_home=/cargo"
export CARGO_TARGET_DIR=$target CARGO_PROFILE_RELEASE_STRIP=symbols

work=$(mktemp -d)
isolate=$PWD/scripts/testing/isolate.sh
trap '"$isolate" rm -rf "$work"' EXIT

step "tools"
tools=$target/release-tools
install_zig "$tools"
install_nfpm "$tools/bin"
cargo install --quiet --locked --root "$tools" cargo-cyclonedx@0.5.9
install_targets "${triples[@]}"

step "Debian packages of the image"
# Downloads the image's packages with a separate apt state, because this machine's architecture may differ.
debian() { # ARCH
    local state=$work/apt/$1
    mkdir -p "$state/lists/partial" "$state/archives/partial"
    touch "$state/status"
    echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org/debian $debian main" \
        >"$state/sources.list"
    local options=(-qq -o "Dir::State=$state" -o "Dir::State::Status=$state/status" -o "Dir::Cache=$state"
        -o "Dir::Etc::SourceList=$state/sources.list" -o Dir::Etc::SourceParts=/dev/null -o "APT::Architecture=$1"
        -o "APT::Architectures=$1" -o Acquire::Languages=none -o "APT::Sandbox::User=$(id -un)")
    apt-get "${options[@]}" update
    env -C "$state" apt-get "${options[@]}" download "${debian_packages[@]}" && return

    echo "WARNING: the image gets Debian's current packages, so it may differ from earlier builds of this commit" >&2
    env -C "$state" apt-get "${options[@]}" download "${debian_packages[@]%%=*}"
}
for arch in "${archs[@]}"; do debian "$arch"; done

step "program"
for triple in "${triples[@]}"; do RUSTFLAGS=$RUSTFLAGS CFLAGS=$CFLAGS build_for_linux "$triple"; done
program() { echo "$target/${cpus[$1]}-unknown-linux-gnu/release/kes"; }

step "files"
"$isolate" --write "$dist" find "$dist" -mindepth 1 -delete
mkdir -p "$dist" "$work/debian"
files=$work/files
write_documentation "$(program "$(dpkg --print-architecture)")" x86_64-unknown-linux-gnu "$files"
cp scripts/packages/{kes*,config.yml} "$files"
# Make the permissions independent of the umask of the checkout.
chmod -R u=rwX,go=rX "$files"

last=$(git describe --tags --abbrev=0 --match 'v*.*.*' --exclude 'v*[!0-9.]*' HEAD^ 2>/dev/null || true)
git log --no-merges --format='* %s' "${last:+$last..}HEAD" >"$work/changes"
{
    echo "# Keswick $version"
    echo
    echo "Commit $(git rev-parse HEAD) of $(date -d "@$SOURCE_DATE_EPOCH" +%F), built with $(rustc --version)."
    echo
    echo "## Changes${last:+ since $last}"
    echo
    cat "$work/changes"
} >"$dist/RELEASE-NOTES.md"

write_debian_files "$work/changes" "$work/debian"

step "packages"
export MAINTAINER GLIBC=2.17 VERSION=$version FILES=$files DEBIAN_FILES=$work/debian
for arch in "${archs[@]}"; do
    name=keswick-$version-linux-$arch
    install -m 0755 "$(program "$arch")" "$files/kes"
    for format in deb rpm; do
        ARCH=$arch nfpm package --config scripts/packages/nfpm.yaml --packager "$format" --target "$dist"
    done
    tar --sort=name --mtime="@$SOURCE_DATE_EPOCH" --owner=0 --group=0 --numeric-owner --transform="s|^\.|$name|" \
        -C "$files" -c . | gzip -9n >"$dist/$name.tar.gz"
    cargo cyclonedx --quiet --format json --spec-version 1.5 --no-build-deps \
        --target "${cpus[$arch]}-unknown-linux-gnu" --override-filename sbom
    mv sbom.json "$dist/$name.cdx.json"
    # The other crates of the workspace get such a file too.
    "$isolate" --write src find src -name sbom.json -delete
    sed -i "s|$PWD|/keswick|g" "$dist/$name.cdx.json"
done

step "image"
images=()
for arch in "${archs[@]}"; do
    base=$work/image/$arch/base program=$work/image/$arch/program
    mkdir -p "$base"/{etc/ssl/certs,var/lib/dpkg/status.d} "$program/usr/bin" "$program/usr/share/doc/keswick"
    scripts/packages/image-root.sh "$base"
    for package in "$work/apt/$arch"/*.deb; do dpkg-deb -x "$package" "$work/image/$arch/debian"; done
    for package in "$work/apt/$arch"/*.deb; do
        name=$(dpkg-deb -f "$package" Package)
        # Vulnerability scanners read the package metadata from status.d.
        dpkg-deb -f "$package" >"$base/var/lib/dpkg/status.d/$name"
        install -D -m 0644 "$work/image/$arch/debian/usr/share/doc/$name/copyright" -t "$base/usr/share/doc/$name"
    done
    printf 'PRETTY_NAME="Keswick, with libraries of Debian"\nID=debian\nVERSION_ID="%s"\n' "$debian_version" \
        >"$base/etc/os-release"
    from=$work/image/$arch/debian/usr
    libraries=$from/lib/${cpus[$arch]}-linux-gnu
    install -D -t "$base/${libraries#"$work/image/$arch/debian/"}" "$libraries"/lib{c,dl,gcc_s,m,pthread,resolv,rt}.so.?
    # Install the dynamic loader at the path where programs expect it.
    case $arch in
    amd64) install -D "$libraries/ld-linux-x86-64.so.2" -t "$base/lib64" ;;
    arm64) install -D "$libraries/ld-linux-aarch64.so.1" -t "$base/lib" ;;
    esac
    cat "$from"/share/ca-certificates/mozilla/*.crt >"$base/etc/ssl/certs/ca-certificates.crt"
    install "$(program "$arch")" "$program/usr/bin/kes"
    cp "$files/LICENSE" "$files/doc/third-party-licences.txt" "$program/usr/share/doc/keswick"
    images+=("$arch=$work/image/$arch")
done
scripts/packages/image.py "$dist/keswick-$version-image.tar" "$SOURCE_DATE_EPOCH" \
    "docker.io/library/keswick:$version" "${images[@]}"

step "checksums"
checksums "$dist" | tee "$dist/SHA256SUMS"
