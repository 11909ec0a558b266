# shellcheck shell=sh
# Functions that distinguish Keswick's program and services from those of MinIO KES, which has the same names.
# The playbooks use them, and so do the package's scripts, which find this file as /usr/share/keswick/ownership.sh.

# The package copies its unit to this path, but doesn't own the path: dpkg and rpm would overwrite the unit of MinIO KES.
unit_file=/usr/lib/systemd/system/kes.service

property() { systemctl show --property "$2" "$1" | cut -d = -f 2-; } # UNIT NAME

# Returns whether /usr/bin/kes exists, and is not a release of Keswick.
has_foreign_program() { [ -e /usr/bin/kes ] && ! grep -qF Keswick /usr/bin/kes; }

# Returns whether the file `unit_file` comes from a release of the package, and still starts the package's program.
has_own_unit_file() {
    grep -qsx 'Description=Keswick key management server' "$unit_file" && grep -q '^ExecStart=/usr/bin/kes ' "$unit_file"
}

# Returns whether a process runs Keswick from /usr/bin/kes, even if an upgrade has replaced that file since.
runs_own_program() { # /proc/PID
    case $(readlink "$1/exe") in /usr/bin/kes | '/usr/bin/kes (deleted)') ;; *) return 1 ;; esac
    # A container has its own /usr/bin.
    [ "$(stat -L -c %d:%i "$1/root/usr/bin")" = "$(stat -L -c %d:%i /usr/bin)" ] && grep -qF Keswick "$1/exe"
}

# Returns whether a service runs /usr/bin/kes, whoever wrote its unit. The processes of a running service decide this, because a
# script may have started the program. For a stopped service, a word of its command must be the program or a link to it.
is_own_service() { # UNIT
    if readlink "/proc/$(property "$1" MainPID)/exe" >/dev/null; then
        grep -lsF ":$(property "$1" ControlGroup)" /proc/[0-9]*/cgroup | while read -r file; do
            ! runs_own_program "${file%/cgroup}" || echo found
        done | grep -q found
    else
        property "$1" ExecStart | tr -s ' =;' '\n' | while read -r word; do
            [ "$word" != kes ] || word=$(PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin command -v kes) || continue
            case $word in /*) readlink -m "$word" ;; esac
        done | grep -qx /usr/bin/kes
    fi
}

# Returns whether systemd has a kes.service that runs another program, or would start one.
has_foreign_service() {
    [ -d /run/systemd/system ] || return 1
    [ -n "$(property kes.service ExecStart)" ] || [ "$(property kes.service MainPID)" != 0 ] || return 1
    ! is_own_service kes.service
}

# Prints the names of the server and the sidecars that run /usr/bin/kes.
own_services() {
    for unit in kes.service $(systemctl list-units --all --full --plain --no-legend 'kes-sidecar@*.service' | grep -o 'kes-sidecar@[^ ]*'); do
        ! is_own_service "$unit" || echo "$unit"
    done
}

# Runs `kes` with the credentials in /etc/kes-access/NAME. They are not arguments, which every user could see.
as_client() ( # USER NAME ARGUMENT...
    user=$1 file=/etc/kes-access/$2/service.env
    shift 2
    [ -f "$file" ] || exit
    while IFS= read -r line; do
        case $line in KES_*=* | MINIO_KMS_KES_*=*) export "${line?}" ;; esac
    done <"$file"
    exec runuser -u "$user" -- /usr/bin/kes "$@"
)
