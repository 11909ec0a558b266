#!/bin/sh
# Installs the package in the file $1, or prints `unchanged` if its version is installed.
set -eu

case $1 in
*.deb)
    installed=$(dpkg-query --show --showformat '${Status} ${Version}' keswick 2>/dev/null || true)
    [ "$installed" = "install ok installed $(dpkg-deb --field "$1" Version)" ] || exec dpkg --install "$1"
    ;;
*.rpm)
    [ "$(rpm --query keswick)" = "$(rpm --query --package "$1")" ] || exec rpm --upgrade --oldpackage "$1"
    ;;
esac
echo unchanged
