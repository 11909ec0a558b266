#!/bin/sh
# Runs after the .deb or .rpm package is installed or upgraded.
set -e

if ! getent passwd kes >/dev/null; then
    useradd --system --user-group --home-dir /var/lib/kes --no-create-home --shell /usr/sbin/nologin kes
fi

# The package doesn't own these directories or the configuration: they hold keys and must survive its removal.
if [ ! -d /etc/kes ]; then
    install -d -o kes -g kes -m 0700 /etc/kes
fi
if [ ! -e /etc/kes/config.yml ]; then
    install -o kes -g kes -m 0600 /usr/share/keswick/config.yml /etc/kes/config.yml
fi
if [ ! -d /var/lib/kes ]; then
    install -d -o kes -g kes -m 0700 /var/lib/kes
fi
if [ ! -d /var/backups/kes ]; then
    install -d -o kes -g kes -m 0700 /var/backups/kes
fi

# Restart a running server or sidecar with the new release. Don't start a stopped one.
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload
    systemctl try-restart kes.service 'kes-sidecar@*.service'
fi
