#!/bin/sh
# Creates the files of the container image other than the program, the libraries and the CA certificates.
# Usage: image-root.sh FOLDER
set -eu
cd "$1"

install -d -m 0755 etc/kes usr/bin var/lib var/log var/backups
# Any user can store data in these directories, and in new volumes, which get their mode. The sticky bit stops users from
# removing each other's files.
install -d -m 1777 tmp var/lib/kes var/log/kes var/backups/kes
# With this marker, `kes` writes no snapshot to the container's own file system.
touch var/backups/kes.needs-volume
# MinIO KES images have the program at /kes.
ln -s usr/bin/kes kes
# Without this file, glibc would query DNS before /etc/hosts.
echo 'hosts: files dns' >etc/nsswitch.conf
echo 'kes:x:65532:65532:Keswick:/var/lib/kes:/usr/sbin/nologin' >etc/passwd
echo 'kes:x:65532:' >etc/group
