#!/bin/sh
# Replaces files in /etc/kes durably, and keeps no backups. Each line of the input is OLD:NEW:BASE64:NAME, with the SHA-256 digests
# of the expected and of the new content. An empty digest stands for a missing file. Prints `running` if the service runs.
set -eu
umask 077
cd /etc/kes
rm -f .new.*
trap 'rm -f .new.*' EXIT

digest() { [ ! -e "$1" ] || sha256sum <"$1" | cut -d ' ' -f 1; }

# Prepare all files first, so that a full disk changes none. The arguments collect their names.
set --
while IFS=: read -r old new content name; do
    [ -n "$name" ] || continue
    case $(digest "$name") in
    "$old" | "$new" | "$(digest /usr/share/keswick/config.yml)") ;;
    *) echo "/etc/kes/$name has changed during this run" >&2 && exit 1 ;;
    esac

    set -- "$@" "$name"
    [ -n "$new" ] || continue
    printf %s "$content" | base64 -d >".new.$name"
    chown kes:kes ".new.$name"
    sync ".new.$name"
done

for name; do
    if [ -e ".new.$name" ]; then mv -f ".new.$name" "./$name"; else rm -f "./$name"; fi
done
sync .

# Only a signal can make a node load another admin. This fails if the service is stopped.
systemctl reload kes 2>/dev/null || true
! systemctl is-active --quiet kes || echo running
