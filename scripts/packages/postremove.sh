#!/bin/sh
# Runs after the package is removed. Keeps /etc/kes, /var/lib/kes, /var/log/kes, the backups and the user that owns
# them, even on a purge: without the keys, all encrypted data is lost.
set -e

# dpkg also runs this script after preinstall.sh has refused the installation, which must change nothing.
case $1 in abort-install) exit 0 ;; esac

if [ -d /run/systemd/system ]; then
    systemctl daemon-reload
fi
