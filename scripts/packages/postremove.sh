#!/bin/sh
# Runs after the package is removed. Keeps /etc/kes, /var/lib/kes, /var/log/kes and the user that owns them, even on a
# purge: without the keys, all encrypted data is lost.
set -e

if [ -d /run/systemd/system ]; then
    systemctl daemon-reload
fi
