#!/bin/sh
# Prints the state of this host for `kes cluster deploy-step plan`. The output contains secrets.
set -eu

[ ! -x /usr/bin/kes ] || echo package
! systemctl is-active --quiet kes || echo running
[ ! -d /var/lib/kes ] || [ -z "$(find -L /var/lib/kes -type f -print -quit)" ] || echo data
sample=$(cat /usr/share/keswick/config.yml 2>/dev/null || echo none)

for file in /etc/kes/*; do
    [ -f "$file" ] && [ "$(wc -c <"$file")" -le 1048576 ] || continue
    [ "$file" != /etc/kes/config.yml ] || [ "$(cat "$file")" != "$sample" ] || continue
    printf file:
    base64 -w 0 "$file"
    printf ' %s\n' "${file##*/}"
done
echo end
