# shellcheck shell=bash disable=SC2154 # hosts.sh and the caller set the variables
# Functions for a distributed MinIO on hosts 21 to 24 of hosts.sh, and for a client of it. `minio` is the path of its program.
: "${KES_ISOLATED:?}"
minio_hosts=(21 22 23 24)
export MC_HOST_store=http://admin:test-password@10.77.0.121:9000

shows() { grep -Eq -- "$1" last.log || fail "the output lacks '$1': $(tail -n 30 last.log)"; }
upload() { echo "confidential $1" | mc pipe --quiet "store/invoices/$1"; }
reads() { for name; do prints "confidential $name" mc cat "store/invoices/$name"; done; }
# MinIO splits an object, so a disk has only a part of the text.
is_plain() { search -q -s confiden -- host2?/root/var/lib/minio/disk/invoices/"$1"; }
pids_of() { for number in "${minio_hosts[@]}"; do on "$number" systemctl show -P MainPID "$@"; done; } # UNIT...

# Boots a host whose apt knows no mirror, and so installs only the files that it is given.
boot_offline() { # N
    boot "$1"
    rm -rf "host$1"/root/{etc/apt/sources.list,var/lib/apt/lists/*}
}

# Starts MinIO under its own user, and stores the object `old` and the user `alice`. Each host gets `old.crt` in /srv, if it exists.
start_minio_hosts() { # VARIABLE=VALUE...
    local number files
    for number in "${minio_hosts[@]}"; do
        files=host$number/root
        boot_offline "$number"
        ip -n "host$number" link set lo up
        install "$minio" "$files/usr/local/bin/minio"
        [ ! -e old.crt ] || install -m 0644 old.crt "$files/srv"
        # With CI=1, MinIO accepts directories on the system disk.
        printf '%s\n' CI=1 MINIO_{UPDATE,BROWSER,CALLHOME_ENABLE}=off MINIO_ROOT_USER=admin MINIO_ROOT_PASSWORD=test-password \
            'MINIO_VOLUMES="http://10.77.0.{121...124}:9000/var/lib/minio/disk"' "$@" >"$files/etc/default/minio"
        cat >"$files/usr/lib/systemd/system/minio.service" <<'END'
[Service]
User=minio-user
StateDirectory=minio
EnvironmentFile=/etc/default/minio
ExecStart=/usr/local/bin/minio server $MINIO_VOLUMES
[Install]
WantedBy=multi-user.target
END
        on "$number" useradd --system --home-dir /var/lib/minio minio-user
        on "$number" systemctl enable --quiet --now minio
    done

    retry 120 mc mb --ignore-existing store/invoices
    retry 120 upload old
    retry 60 mc admin user add store alice alice-secret
    mc admin policy attach store readwrite --user alice
}

# Uploads objects through one server after the other, and lists those that MinIO has acknowledged in the file `uploaded`.
start_client() {
    : >uploaded
    for ((count = 0; ; count++)); do
        if MC_HOST_store=http://alice:alice-secret@10.77.0.12$((count % 4 + 1)):9000 \
            timeout 5 mc pipe --quiet "store/invoices/client/$count" <<<"confidential client/$count" &>/dev/null; then
            echo "client/$count" >>uploaded
        fi
        sleep 1
    done &
    client=$!
}

# Checks that each server encrypts and decrypts, and that the client's objects are readable. Then removes these.
check_minio() {
    local number before name
    before=$(wc -l <uploaded)
    has_uploaded() { [ "$(wc -l <uploaded)" -ge $((before + 5)) ]; }
    retry 120 has_uploaded
    kill "$client" && wait "$client" || true
    # The first of these uploads may have begun before this call.
    for name in $(tail -n +$((before + 2)) uploaded); do ! is_plain "$name" || fail "a disk has $name as plain text"; done
    [ -z "${had_rule:-}" ] || ! is_plain '' || fail "a bucket with a rule has plain text"

    mc mirror --quiet store/invoices/client downloaded >/dev/null
    while read -r name; do grep -qx "confidential $name" "downloaded/${name#*/}"; done <uploaded
    echo "the client's $(wc -l <uploaded) objects are readable"
    rm -r downloaded
    mc rm --recursive --force store/invoices/client >/dev/null

    for number in 1 2 3 4; do
        local -x MC_HOST_store=http://alice:alice-secret@10.77.0.12$number:9000
        retry 60 upload "new$number"
        ! is_plain "new$number" || fail "server $number stores plain text"
        reads old new1
    done
}
