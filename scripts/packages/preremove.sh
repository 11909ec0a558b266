#!/bin/sh
# Runs before the package is removed or upgraded. For a removal, dpkg passes `remove` and rpm passes 0.
set -e
case $1 in remove | 0) ;; *) exit 0 ;; esac
# shellcheck source=scripts/ansible/roles/keswick/files/ownership.sh
. /usr/share/keswick/ownership.sh

if has_foreign_program; then
    echo "keswick: /usr/bin/kes is no longer from this package, but would be deleted with it. Nothing was changed." >&2
    echo "Move the file away, repeat the removal, and move the file back." >&2
    exit 1
fi

if [ -d /run/systemd/system ]; then
    systemctl daemon-reload
    own_services | xargs -r -d '\n' systemctl disable --now
    systemctl disable --now kes-backup.timer
fi

# A drop-in file can make the package's unit start another program. That service still needs the unit.
if has_foreign_service && [ "$(readlink -m "$(property kes.service FragmentPath)")" = $unit_file ]; then
    exit 0
fi
! has_own_unit_file || rm $unit_file
