#!/bin/sh
# Carries out the actions that `kes cluster deploy-step plan-services` has planned. Each line of the input is one action with its
# arguments. Prints warnings. Needs the functions of ownership.sh.
set -eu
umask 077
cd /

fail() { echo "$*" >&2 && exit 1; }

# Repeats a command until it succeeds.
await() { # SECONDS MESSAGE COMMAND...
    deadline=$(($(date +%s) + $1)) message=$2
    shift 2
    until output=$("$@" 2>&1); do
        [ "$(date +%s)" -lt $deadline ] || fail "$message: $output"
        sleep 1
    done
}

# Replaces a file durably. The other arguments are a command that sets the owner and the mode of the file that it gets.
replace() { # PATH BASE64 COMMAND...
    path=$1 new=${1%/*}/.new.${1##*/}
    printf %s "$2" | base64 -d >"$new"
    shift 2
    "$@" "$new"
    sync "$new"
    mv -f "$new" "$path"
    sync "${path%/*}"
}
give_to_kes() { chown kes:kes "$2" && chmod "$1" "$2"; } # MODE FILE
copy_access() { chown --reference "$1" "$2" && chmod --reference "$1" "$2"; } # MODEL FILE

# Runs the backup job. A job that is running is stopped first, because it may have the former credentials or servers.
back_up() {
    systemctl restart kes-backup.service 2>/dev/null && return

    # The journal may lag behind the job, and ends with lines of systemd that don't name the cause.
    journalctl --sync
    fail "The backup job has failed: $(journalctl --unit kes-backup --lines 8 --output cat)"
}

# Returns whether the backup has all that the cluster had at a time. The lag is rounded, hence the margin.
has_changes_until() { # UNIX_TIME
    result=$(as_client kes backup backup --json /var/lib/kes-backup) || return
    lag=$(echo "$result" | sed -n 's/.*"lag_seconds": *\([0-9]*\).*/\1/p')
    echo "it lacks the last $lag seconds"
    echo "$result" | grep -q '"keys_elsewhere": *true' || [ "$lag" = 0 ] || [ $((lag + 2)) -lt $(($(date +%s) - $1)) ]
}

# Fails if the sidecar could not use its files, and prints the nodes that it cannot reach.
check_files() {
    output=$(runuser -u kes -- /usr/bin/kes sidecar --check /etc/kes-access/minio 2>&1) || fail "The sidecar cannot start: $output"
    echo "$output" | grep '^Warning:.*https://' || true
}

gives_data_key() { # UNIT
    user=$(id -nu "$(property "$1" User | grep . || echo root)" 2>/dev/null || echo nobody)
    as_client "$user" minio key dek "$(sed -n 's/^MINIO_KMS_KES_KEY_NAME=//p' /etc/kes-access/minio/service.env | tail -n 1)" >/dev/null
}

# Returns whether a restart is over, and MinIO is ready. The request has no secret, so MinIO's certificate doesn't matter.
is_ready() { # UNIT ADDRESS
    [ -z "$(property "$1" Job | tr -d 0)" ] && systemctl is-active "$1" && python3 - "$2" <<'END'
import http.client, ssl, sys

for connect, options in (http.client.HTTPConnection, {}), (http.client.HTTPSConnection, {"context": ssl._create_unverified_context()}):
    try:
        connection = connect(sys.argv[1], timeout=10, **options)
        connection.request("GET", "/minio/health/ready")
        response = connection.getresponse()
    except (OSError, http.client.HTTPException):
        continue
    if response.status == 200 and response.getheader("x-minio-server-status") != "offline":
        sys.exit()
sys.exit(f"/minio/health/ready fails at {sys.argv[1]}")
END
}

act() { # ACTION ARGUMENT...
    case $1 in
    # A mark tells a repeated run what is left to do. A reboot does that work, and removes the mark.
    mark) mkdir -p /run/kes-playbook && touch "/run/kes-playbook/$2" ;;
    credential) # PATH MODE BASE64
        install -d -m 0755 /etc/kes-access "${2%/*}"
        replace "$2" "$4" give_to_kes "$3"
        ;;
    drop-in) # PATH BASE64
        install -d -m 0755 "${2%/*}"
        replace "$2" "$3" chmod 0644
        sync /etc/systemd/system
        systemctl daemon-reload
        ;;
    defaults) # PATH FORMER_SHA_256 BASE64
        touch -a "$2"
        [ "$(sha256sum <"$2")" = "$3  -" ] || fail "$2 has changed during this run"
        replace "$2.before-keswick" "$(base64 <"$2")" copy_access "$2"
        replace "$(readlink -f "$2")" "$4" copy_access "$2"
        ;;
    # The folder belongs to the job's user, so root must not follow links in it.
    directory-file) # NAME BASE64
        [ -d /var/lib/kes-backup ] || install -d -o kes -g kes -m 0700 /var/lib/kes-backup
        # shellcheck disable=SC2016 # The inner shell expands the variables.
        printf %s "$3" | runuser -u kes -- sh -euc 'cd /var/lib/kes-backup; new=.kes-backup.$$.tmp; umask 077
            base64 -d >$new; sync $new; mv -n $new "$1"; [ ! -e $new ]; sync . ..' sh "$2" || fail "Failed to write /var/lib/kes-backup/$2"
        ;;
    start-timer) systemctl enable --quiet --now kes-backup.timer ;;
    back-up) back_up ;;
    await-backup) # SECONDS
        start=$(date +%s)
        back_up
        await "$2" "The backup is not complete" has_changes_until "$start"
        ;;
    reload-sidecar)
        check_files
        systemctl reload kes-sidecar@minio
        rm -f /run/kes-playbook/reload
        ;;
    restart-sidecar)
        check_files
        systemctl enable --quiet kes-sidecar@minio
        systemctl restart kes-sidecar@minio
        rm -f /run/kes-playbook/reload
        ;;
    check-sidecar) await "$2" "MinIO would get no key. See 'journalctl -u kes-sidecar@minio', and restart that service" gives_data_key "$3" ;;
    # A server waits for the others, which Ansible may reach only after this one.
    restart-minio)
        systemctl restart --no-block "$2"
        rm -f /run/kes-playbook/restart
        ;;
    await-minio) await "$2" "MinIO is not ready. See 'journalctl -u $3 -u kes-sidecar@minio'" is_ready "$3" "$4" ;;
    stop-minio) systemctl stop "$2" kes-sidecar@minio ;;
    *) fail "unknown action $1" ;;
    esac
}

while read -r action first second third; do
    [ -z "$action" ] || act "$action" "$first" "$second" "$third" </dev/null
done
