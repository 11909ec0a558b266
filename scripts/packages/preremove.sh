#!/bin/sh
# Runs before the package is removed or upgraded. For a removal, dpkg passes `remove` and rpm passes 0.
set -e

case $1 in
remove | 0)
    if [ -d /run/systemd/system ]; then
        systemctl disable --now kes.service
        systemctl stop 'kes-sidecar@*.service'
        systemctl disable kes-sidecar@.service
    fi
    ;;
esac
