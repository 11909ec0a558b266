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

# Prints the code blocks in a section of the manual, by default the shell commands.
commands() { # PAGE TITLE [LANGUAGE]
    awk -v title="$2" -v start="\`\`\`${3:-sh}" \
        '/^###? /{sub(/^#+ /, ""); here = $0 == title} /^```/{code = here && $0 == start; next} code' "$1"
}
