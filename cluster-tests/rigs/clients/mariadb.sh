#!/usr/bin/env bash
# Moves the keys of MariaDB's encrypted tables from a real OpenBao to three nodes behind HAProxy. The tables must stay
# readable when the leader is frozen or killed, when the quorum is lost, after a restore, and from a backup of MariaDB.
# With `key-file`, moves a MariaDB from the plugin file_key_management instead, and searches its files for plain text.
# Usage: cluster-tests/rigs/clients/mariadb.sh KES CLIENTS BAO [key-file]
# Needs HAProxy, and only the part `mariadb` of install.sh.
set -euo pipefail
[[ $# == 3 || ${*:4} == key-file ]] || { sed -n 's/^# Usage/Usage/p' "$0" >&2 && exit 2; }
program=$(realpath "$3")
# shellcheck source=cluster-tests/rigs/clients/steps.sh
. "$(dirname "$0")/steps.sh"
# shellcheck source=cluster-tests/rigs/common/manual-blocks.sh
. "$here/../common/manual-blocks.sh"
: "${KES_ISOLATED:?}"

mariadb=$clients/mariadb source=http://127.0.0.1:8200 balancer=https://localhost:7373 year_ms=31536000000
page=$checkout/src/docs/connect/kv.md
# The key server of MariaDB and of `bao`.
address=$source token=root
bao() { client env VAULT_ADDR="$address" VAULT_TOKEN="$token" VAULT_CACERT="$work/kms.crt" "$program" "$@"; }
sql() { client "$mariadb/wrappers/mariadb" --no-defaults --socket="$work/mariadb.sock" --batch --skip-column-names --execute "$1"; }

page_settings() {
    commands "$page" MariaDB ini 1 | sed "s|https://kms.example.org:7373|$address|; s|API-KEY|$token|; s|/etc/mysql/|$work/|"
}

stop_mariadb() {
    [ -n "${daemons[mariadb]:-}" ] || return 0
    sql SHUTDOWN
    wait "${daemons[mariadb]}"
    unset "daemons[mariadb]"
}

# Starts a new server process, whose caches are empty. SETTINGS replace those of the manual.
other_settings=''
restart_mariadb() { # [SETTINGS]
    stop_mariadb
    cat >my.cnf <<END
[mariadb]
user = $(id -un)
basedir = $mariadb/usr
plugin-dir = $mariadb/usr/lib/mysql/plugin
datadir = $work/tables
tmpdir = $work/temporary
pid-file = $work/mariadb.pid
socket = $work/mariadb.sock
skip-networking
skip-grant-tables
innodb-log-file-size = 8M
innodb-stats-persistent = OFF
# Fetch each old key version only when a query needs it.
innodb-buffer-pool-load-at-startup = OFF
$other_settings
${1-$(page_settings)}
END
    daemon mariadb "$mariadb/wrappers/mariadbd" --defaults-file="$work/my.cnf"
    wait_for sql 'CREATE DATABASE IF NOT EXISTS shop'
}

version=0
add_key_version() {
    prints "^$((version + 1))\$" bao kv put -field=version -cas=$version mariadb/1 data="$(openssl rand -hex 32)"
    version=$((version + 1))
}

# Makes the running MariaDB use a new key version.
rotate() {
    add_key_version
    sql "SET GLOBAL hashicorp_key_management_cache_version_timeout = 0;
        SELECT MAX(current_key_version) INTO @version FROM information_schema.innodb_tablespaces_encryption;
        SET GLOBAL hashicorp_key_management_cache_version_timeout = $year_ms"
}

# Writes a new table to its file, and checks that the highest key version encrypts it.
tables=0
add_table() {
    tables=$((tables + 1))
    prints "^$version\$" sql "USE shop; CREATE TABLE t$tables AS SELECT '$secret' AS card FROM seq_1_to_1000;
        FLUSH TABLES t$tables FOR EXPORT; UNLOCK TABLES;
        SELECT min_key_version FROM information_schema.innodb_tablespaces_encryption WHERE name = 'shop/t$tables'"
    ! search -qF "$secret" -- "tables/shop/t$tables.ibd" || fail "table $tables is not encrypted"
}
read_table() { sql "SELECT COUNT(*) FROM shop.t$1 WHERE card = '$secret'"; }
read_tables() {
    local table
    for table in $(seq $tables); do prints '^1000$' read_table "$table"; done
}

# Starts the manual's HAProxy, which repeats failed reads at another node. Passing TLS through is not enough: after one failed read
# of a key version, MariaDB reports the table as corrupted until it restarts.
start_haproxy() {
    commands "$page" MariaDB haproxy | sed "
        s/node1.example.org:7373/127.0.0.1:$first/; s/node2.example.org:7373/127.0.0.1:$((first + 10))/
        s/node3.example.org:7373/127.0.0.1:$((first + 20))/; s/kms.example.org/localhost/
        s|/etc/haproxy/servers.crt|$SSL_CERT_FILE|; s|/etc/haproxy/|$work/|" >haproxy.cfg
    daemon haproxy haproxy -db -n 100 -f haproxy.cfg
    wait_for is_listening "${balancer##*:}"
}

# Runs shell blocks of the manual after the block that gives `bao` its credentials.
follow_page() ( # SHELL COMMANDS
    unset "${!BAO_@}" "${!VAULT_@}"
    # shellcheck disable=SC2031 # steps.sh changes PATH only for one command.
    HOME=$work PATH=$work/bin:$PATH paste_into "$1" \
        "$(commands "$page" MariaDB sh 2)"$'\n'"${2//https:\/\/kms.example.org:7373/$balancer}"
)
copy_key_file() { # SHELL FILE
    follow_page "$1" "$(commands "$page" "MariaDB with a key file" | sed "s|sudo ||; s|/etc/mysql/keyfile|$2|")"
}
key_file_settings() { printf '%s\n' 'plugin-load-add = file_key_management' "file-key-management-filename = $work/keyfile" "$@"; }

plain_tablespaces() { sql "$(commands "$page" MariaDB sql)"; }
has_no_plain_tablespaces() { local names && names=$(plain_tablespaces) && echo "$names" && [ -z "$names" ]; }
sleeping_session() { sql "SELECT id FROM information_schema.processlist WHERE state = 'User sleep'" | grep .; }

# Writes a marker to new and existing tables, and to each kind of temporary file. Lists the files that contain it in the file
# `found`: first the server's open files during a transaction, including deleted ones, and then all files after its shutdown.
write_marker() { # MARKER TABLE...
    local table file session rows="SELECT CONCAT(REPEAT('$1', 40), seq) AS card FROM seq_1_to_20000"
    sql "CREATE OR REPLACE TABLE shop.new (card TEXT)"
    for table in new "${@:2}"; do
        # The update copies the marker to the undo log.
        sql "USE shop; INSERT INTO $table VALUES ('$1'); UPDATE $table SET card = '$1 again' WHERE card = '$1'; FLUSH TABLES $table FOR EXPORT"
    done
    # A cursor is an internal temporary table, and the binary log keeps a large transaction in a temporary file.
    sql "USE shop; SET tmp_memory_table_size = 0; CREATE TEMPORARY TABLE scratch AS $rows;
        BEGIN; INSERT INTO new $rows LIMIT 200; UPDATE new SET card = CONCAT(card, '.');
        DELIMITER //
        BEGIN NOT ATOMIC DECLARE cards CURSOR FOR $rows; OPEN cards; DO SLEEP(300); END" >session.log 2>&1 &
    session=$!
    wait_for sleeping_session >/dev/null
    for file in "/proc/$(cat mariadb.pid)"/fd/*; do
        if [ -f "$file" ] && grep -qsF "$1" "$file"; then readlink "$file"; fi
    done >found
    sql "KILL $(sleeping_session)"
    wait "$session" || true
    stop_mariadb
    grep -rlF "$1" "$work"/{tables,temporary} >>found || [ $? = 1 ]
}
has_found_only() { grep -Ev "$1" found && fail "these files contain plain text" || [ $? = 1 ]; } # PATTERN

key_file_steps() {
    local shell file table marker=marker-$SRANDOM
    # With small caches, temporary tables reach the disk.
    other_settings=$'log-bin = binlog\nbinlog-format = ROW\ninnodb-buffer-pool-size = 8M\naria-pagecache-buffer-size = 1M'
    printf '#!/bin/sh\nexec "%s" --no-defaults --socket="%s" "$@"\n' "$mariadb/wrappers/mariadb" "$work/mariadb.sock" >bin/mariadb
    chmod +x bin/mariadb
    enable_kv mariadb
    KES_CA_FILE=$SSL_CERT_FILE "$kes" access grant mariadb --kv 'mariadb/*' >/dev/null
    start_haproxy
    address=$balancer token=$(cat mariadb-access/apikey)

    step "without encryption, the search finds a marker in each kind of file"
    restart_mariadb ''
    sql "USE shop; CREATE TABLE plain (card TEXT) AS SELECT '$secret' AS card FROM seq_1_to_1000"
    write_marker control-marker plain
    for file in 'plain\.ibd$' 'ibdata1$' 'ib_logfile0$' 'binlog\.0+1$' 'ibtmp1$' 'temporary/.*\.MAD$' 'temporary/.*\(deleted\)$'; do
        prints "$file" cat found
    done

    step "MariaDB encrypts tables and logs with a key file"
    printf '# Keys\n1;%s\n 0100;%s # short\r\n' "$(openssl rand -hex 32)" "$(openssl rand -hex 16)" >keyfile
    restart_mariadb "$(key_file_settings innodb-encrypt-log encrypt-binlog)"
    for table in 1 100; do
        sql "USE shop; CREATE TABLE t$table (card TEXT) ENCRYPTED=YES ENCRYPTION_KEY_ID=$table AS SELECT '$secret' AS card FROM seq_1_to_1000"
    done

    step "the copy stops if it cannot read the keys, or if the mount has another key"
    openssl enc -aes-256-cbc -md sha1 -pass pass:password -in keyfile -out encrypted-keyfile 2>/dev/null
    for shell in bash zsh; do
        for file in missing-keyfile encrypted-keyfile; do prints ^STOP copy_key_file $shell $file; done
    done
    follow_page bash "$(commands "$page" MariaDB sh 3)" >/dev/null
    for shell in bash zsh; do prints ^STOP copy_key_file $shell keyfile 2>/dev/null; done
    bao kv metadata delete mariadb/1

    step "the keys are copied, and MariaDB reads its data without the key file"
    for shell in zsh bash; do prints '^All keys are copied' copy_key_file $shell keyfile 2>copy.log; done
    mv keyfile former-keyfile
    restart_mariadb
    for table in 1 100; do prints '^1000$' read_table $table; done
    prints 'CREATE TABLE `t100`' sql "SHOW BINLOG EVENTS IN 'binlog.000002'"

    step "the manual's statements encrypt the plain tables, and no file on disk contains a new marker"
    prints '^shop/plain$' sql "$(commands "$page" MariaDB sql | grep -v '^SET ')"
    wait_for has_no_plain_tablespaces
    restart_mariadb
    write_marker "disk-$marker" plain t1 t100
    # MariaDB 10.11.19 does not encrypt internal temporary tables, so the manual moves them to memory.
    has_found_only '/#sql-temptable-.*\.MAD$'
    memory=$(mktemp -d -p "$(commands "$page" MariaDB ini 2 | sed -n 's/^tmpdir = //p')")
    # shellcheck disable=SC2317 # workspace.sh calls it.
    release_files() { rm -r "$memory"; }
    prints '^tmpfs$' stat --file-system --format %T "$memory"
    other_settings+=$'\n'"tmpdir = $memory"
    restart_mariadb
    write_marker "$marker" plain t1 t100
    has_found_only "^$memory/"
    restart_mariadb
    for table in plain t1 t100; do
        prints '^1000\s1$' sql "SELECT SUM(card = '$secret'), SUM(card = '$marker again') FROM shop.$table"
    done

    step "MariaDB writes logs and temporary files while the cluster responds with 503"
    kill_node 1
    kill_node 2
    rejects 'Code: 503' client env VAULT_MAX_RETRIES=0 VAULT_ADDR="$(node_url 3)" "$program" read mariadb/data/1
    sql 'FLUSH BINARY LOGS'
    write_marker "outage-$marker" plain t1 t100
    has_found_only "^$memory/"
    start_cluster
    start_haproxy

    step "the copy stops if MariaDB does not respond, and with AES-CTR, whose tables the same key cannot decrypt"
    mv former-keyfile keyfile
    for shell in bash zsh; do prints ^STOP copy_key_file $shell keyfile 2>/dev/null; done
    rm -r tables && mkdir tables
    restart_mariadb "$(key_file_settings 'file-key-management-encryption-algorithm = AES_CTR')"
    sql "USE shop; CREATE TABLE t1 ENCRYPTED=YES AS SELECT '$secret' AS card FROM seq_1_to_1000"
    for shell in bash zsh; do prints ^STOP copy_key_file $shell keyfile; done
    restart_mariadb
    rejects '^ERROR' read_table 1
    echo "$(sql 'SELECT VERSION()') has moved from its key file"
}

mkdir tables temporary bin
ln -s "$program" bin/bao
ln -s "$kes" bin/kes
# shellcheck disable=SC2031 # steps.sh changes PATH only for one command.
PATH=$work/bin:$PATH paste_into bash "$(commands "$page" MariaDB sh 1 | sed s/kms.example.org/localhost/)"
if [ $# = 4 ]; then
    key_file_steps
    exit
fi

step "MariaDB encrypts 12 tables with 12 key versions in OpenBao"
start_openbao "$program" "${source##*:}"
bao secrets enable -path=mariadb kv-v2
wait_for bao write mariadb/config max_versions=100
add_key_version
restart_mariadb
add_table
for _ in {2..12}; do
    rotate
    add_table
done

step "the keys move, and MariaDB restarts without OpenBao"
enable_kv mariadb
unset "${!BAO_@}" "${!VAULT_@}"
# The second run compares all versions.
for _ in 1 2; do VAULT_TOKEN=root "$kes" kv import-vault --from $source --mount mariadb; done
"$kes" access grant mariadb --kv 'mariadb/*' >/dev/null
stop "$openbao"
start_haproxy
address=$balancer token=$(cat mariadb-access/apikey)
restart_mariadb
read_tables

step "MariaDB fetches its key versions right after the leader is frozen"
restart_mariadb
find_leader
kill -STOP "${nodes[leader]}"
read_tables
start_cluster
start_haproxy

step "MariaDB fetches its key versions right after the leader is killed, and rotates its key"
restart_mariadb
find_leader
kill_node "$leader"
read_tables
rotate
add_table
connect "$follower"
"$kes" cluster snapshot save kes.snapshot

step "MariaDB reads and writes with its cached keys while the cluster responds with 503"
kill_node $((follower % 3 + 1))
rejects 'Code: 503' client env VAULT_MAX_RETRIES=0 "$program" read mariadb/data/1
add_table
read_tables

step "a snapshot is restored into a new cluster"
stop_cluster
rm -r nodes/data?
enable_kv mariadb
start_haproxy
rejects 'permission denied' bao read mariadb/data/1
"$kes" cluster snapshot restore kes.snapshot
restart_mariadb
rotate
add_table
read_tables

step "mariadb-backup needs the token, and its backup brings a dropped table back"
# The server has no grant tables, so the backup job cannot check its privileges.
mkdir job
printf '%s\n' '[mariadb-backup]' "socket = $work/mariadb.sock" "datadir = $work/tables" 'check-privileges = OFF' >job/my.cnf
printf '#!/bin/sh\nMARIADB_HOME="%s" exec "%s" "$@"\n' "$work/job" "$mariadb/wrappers/mariadb-backup" >bin/mariadb-backup
chmod +x bin/mariadb-backup
follow_backup() { # BLOCK
    follow_page bash "$(commands "$page" "Back up MariaDB" sh "$1" | sed "s|/mnt/backup|$work|")" 2>backup.log || fail "$(tail backup.log)"
}
rejects 'hashicorp: .*token' client env -u VAULT_TOKEN bin/mariadb-backup --backup --target-dir="$work/without-token"
follow_backup 1
! search -lF "$secret" -- mariadb-1 || fail "the backup contains plain text"
sql 'DROP TABLE shop.t1'
stop_mariadb
mv tables former-tables
follow_backup 2
restart_mariadb
read_tables

step "only the fifth table needs the fifth key version"
bao kv delete -versions=5 mariadb/1
restart_mariadb
prints '^1000$' read_table 6
rejects '^ERROR' read_table 5
bao kv undelete -versions=5 mariadb/1
restart_mariadb
read_tables
echo "$(sql 'SELECT VERSION()') has read $tables tables with $version key versions"
