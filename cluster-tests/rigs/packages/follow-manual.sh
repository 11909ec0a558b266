# shellcheck shell=bash
# Prepares the minimal Debian of debian.sh for the commands of the manual. Source this file inside that system.
[ -e /etc/systemd/system/check.service ] || { echo "this script must run in the system that debian.sh creates" >&2; exit 1; }

# Provide a substitute for `sudo`, which the manual uses and a minimal system lacks.
cat >/usr/local/bin/sudo <<'END'
#!/bin/sh
if [ "$1" = -u ]; then
    user=$2
    shift 2
    exec runuser -u "$user" -- "$@"
fi
exec "$@"
END
chmod +x /usr/local/bin/sudo

# shellcheck source=cluster-tests/rigs/common/manual-blocks.sh
. /release/manual-blocks.sh
# shellcheck source=cluster-tests/rigs/common/checks.sh
. /release/checks.sh
trap '[ $? = 0 ] || journalctl --no-pager -n 60 -u bao -u "kes*"' EXIT
