#!/bin/sh
# Installs the package in the file $1, or prints `unchanged` if its program is installed. $2 is the oldest release that it may have.
set -eu

case $1 in
*.deb) version=$(dpkg-deb --field "$1" Version) ;;
*) version=$(rpm --query --queryformat '%{VERSION}' --package "$1") ;;
esac
if ! printf '%s\n' "$2" "${version%%[~+-]*}" | sort --version-sort --check=quiet; then
    echo "the package has release $version, but the cluster's data needs $2 or newer" >&2 && exit 1
fi

# Two builds can have one version, and an interrupted installation can leave the former program running.
# The package's script creates the unit and /etc/kes, but not while MinIO KES has the service.
is_complete() { # SHA-256
    [ -d /etc/kes ] && [ "$(systemctl show --property LoadState kes)" != LoadState=not-found ] || return 1
    for pid in $(systemctl show --property MainPID kes kes-sidecar@minio | cut -d = -f 2); do
        case $(readlink "/proc/$pid/exe") in /usr/bin/kes*) [ "$(sha256sum <"/proc/$pid/exe")" = "$1  -" ] || return 1 ;; esac
    done
    [ "$(sha256sum </usr/bin/kes)" = "$1  -" ]
}

case $1 in
*.deb)
    installed=$(dpkg-query --show --showformat '${Status} ${Version}' keswick 2>/dev/null || true)
    [ "$installed" = "install ok installed $version" ] || exec dpkg --install "$1"
    is_complete "$(dpkg-deb --fsys-tarfile "$1" | tar -xO ./usr/bin/kes | sha256sum | cut -d ' ' -f 1)" || exec dpkg --install "$1"
    ;;
*.rpm)
    [ "$(rpm --query keswick)" = "$(rpm --query --package "$1")" ] || exec rpm --upgrade --oldpackage "$1"
    is_complete "$(rpm --query --dump --package "$1" | grep '^/usr/bin/kes ' | cut -d ' ' -f 4)" || exec rpm --upgrade --force "$1"
    ;;
esac
echo unchanged
