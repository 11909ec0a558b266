#!/bin/sh
# Prints the state of the backup job and of MinIO on this host, for `kes cluster deploy-step plan-services`. The output contains
# secrets. $1 is the stage. Needs the functions of ownership.sh.
set -eu
IFS='
'

print() { printf 'file:%s %s\n' "$(base64 -w 0)" "$1"; } # NAME
print_file() { [ ! -f "$1" ] || printf 'file:%s %s\n' "$(base64 -w 0 "$1")" "$1"; }

# Prints the facts and files of a unit of MinIO.
print_unit() { # UNIT
    echo "unit:$1"
    ! systemctl is-enabled --quiet "$1" 2>/dev/null || echo "$1/enabled"
    systemctl cat "$1" 2>/dev/null | print "$1/definition"

    command=$(property "$1" ExecStart)
    program=$(echo "$command" | sed -n 's/^{ path=\([^ ]*\) .*/\1/p')
    [ "$(head -c 4 "$program" 2>/dev/null | tail -c 3)" != ELF ] || echo "$1/program:${program##*/}"
    echo "$command" | sed 's/.* argv\[\]=//; s/ ; ignore_errors=.*//' | print "$1/command"

    variables=$(property "$1" Environment | xargs -r printf '%s\n')
    printf '%s\n' "$variables" | print "$1/environment"
    # The shell expands wildcards in these paths, as systemd does.
    for file in $(property "$1" EnvironmentFiles | sed 's/ (ignore_errors=[a-z]*)$//'); do
        echo "$1/reads:$file"
        print_file "$file"
        [ ! -f "$file" ] || variables=$variables$IFS$(cat "$file")
    done

    pid=$(property "$1" MainPID)
    if [ "$pid" != 0 ] && running=$(tr '\0' '\n' 2>/dev/null <"/proc/$pid/environ") && [ -n "$running" ]; then
        printf '%s\n' "$running" | sed -n '/^MINIO_/p' | print "$1/running"
        variables=$variables$IFS$running
    fi

    pattern="^[[:space:]]*(export[[:space:]]+)?MINIO_(CONFIG_ENV|KMS_SECRET_KEY)_FILE=[\"']?(/[^\"'[:space:]]*).*"
    for file in $(printf '%s\n' "$variables" | LC_ALL=C sed -nE "s#$pattern#\\3#p" | sort -u); do print_file "$file"; done
}

[ "$(property kes-sidecar@minio.service LoadState)" != loaded ] || has_foreign_program || echo package
[ ! -e /etc/kes/root.key ] && [ ! -e /var/lib/kes/data ] || echo node
! { systemctl is-active --quiet kes-backup.timer && systemctl is-enabled --quiet kes-backup.timer; } || echo timer
! systemctl is-active --quiet kes-sidecar@minio || echo sidecar
for mark in reload restart; do [ ! -e /run/kes-playbook/$mark ] || echo pending:$mark; done
case $1 in sidecars | stop) ! as_client root minio status --check ready >/dev/null 2>&1 || echo sidecar-ready ;; esac

# The name of each copy begins with the ID of its cluster.
[ ! -d /var/lib/kes-backup ] || find -L /var/lib/kes-backup -name 'kes-*.snapshot*' -printf '%f\n' | cut -d - -f 2 | sort -u | sed s/^/copies:/

# Each cluster's newest copy of the directory, and its index, which names the newest copy that the job has seen.
for stem in $(printf '%s\n' /var/lib/kes-backup/kes-*.directory.* | cut -d . -f 1 | LC_ALL=C sort -r | sort -s -u -t - -k 3,3); do
    print_file "$stem.directory.age"
    print_file "$stem.directory.json"
done
for file in /var/lib/kes-backup/kes-*.index.json; do print_file "$file"; done

for file in /etc/kes-access/backup/* /etc/kes-access/minio/* /etc/default/minio*; do print_file "$file"; done
for unit in minio silo kypello; do
    # Skip a unit that is only an alias of another one.
    if [ "$(property $unit.service LoadState) $(property $unit.service Id)" = "loaded $unit.service" ]; then print_unit $unit; fi
done
echo end
