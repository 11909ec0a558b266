#!/usr/bin/env bash
# Moves the keys of MariaDB's encrypted tables from a real OpenBao to three nodes behind HAProxy. The tables must stay
# readable when the leader is frozen or killed, when the quorum is lost, and after a restore.
# Usage: cluster-tests/rigs/clients/mariadb.sh KES CLIENTS BAO
# Needs HAProxy, and only the part `mariadb` of install.sh.
set -euo pipefail
[ $# = 3 ] || { sed -n 's/^# Usage/Usage/p' "$0" >&2 && exit 2; }
program=$(realpath "$3")
# shellcheck source=cluster-tests/rigs/clients/steps.sh
. "$(dirname "$0")/steps.sh"
# shellcheck source=cluster-tests/rigs/common/manual-blocks.sh
. "$here/../common/manual-blocks.sh"
: "${KES_ISOLATED:?}"

mariadb=$clients/mariadb source=http://127.0.0.1:8200 balancer=https://127.0.0.1:7373 year_ms=31536000000
# The key server of MariaDB and of `bao`.
address=$source token=root
bao() { client env VAULT_ADDR="$address" VAULT_TOKEN="$token" "$program" "$@"; }
sql() { client "$mariadb/wrappers/mariadb" --no-defaults --socket="$work/mariadb.sock" --batch --skip-column-names --execute "$1"; }

# Starts a new server process, whose caches are empty.
restart_mariadb() {
    if [ -n "${daemons[mariadb]:-}" ]; then
        sql SHUTDOWN
        wait "${daemons[mariadb]}"
        unset "daemons[mariadb]"
    fi
    cat >my.cnf <<END
[mariadb]
user = $(id -un)
basedir = $mariadb/usr
plugin-dir = $mariadb/usr/lib/mysql/plugin
datadir = $work/tables
tmpdir = $work
socket = $work/mariadb.sock
skip-networking
skip-grant-tables
innodb-log-file-size = 8M
innodb-stats-persistent = OFF
# Fetch each old key version only when a query needs it.
innodb-buffer-pool-load-at-startup = OFF

plugin-load-add = hashicorp_key_management
hashicorp-key-management = FORCE
hashicorp-key-management-vault-url = $address/v1/mariadb
hashicorp-key-management-token = $token
hashicorp-key-management-vault-ca = $SSL_CERT_FILE
hashicorp-key-management-cache-timeout = $year_ms
hashicorp-key-management-cache-version-timeout = $year_ms
innodb-encrypt-tables = ON
innodb-encrypt-log = ON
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
    ! grep -qF "$secret" "tables/shop/t$tables.ibd" || fail "table $tables is not encrypted"
}
read_table() { sql "SELECT COUNT(*) FROM shop.t$1 WHERE card = '$secret'"; }
read_tables() {
    local table
    for table in $(seq $tables); do prints '^1000$' read_table "$table"; done
}

# Starts the manual's HAProxy, which repeats failed reads at another node. Passing TLS through is not enough: after one failed read
# of a key version, MariaDB reports the table as corrupted until it restarts.
start_haproxy() {
    cat nodes/server.{crt,key} >kms.pem
    commands "$checkout/src/docs/connect/kv.md" MariaDB haproxy | sed "
        s/node1.example.org:7373/127.0.0.1:$first/; s/node2.example.org:7373/127.0.0.1:$((first + 10))/
        s/node3.example.org:7373/127.0.0.1:$((first + 20))/; s/kms.example.org/localhost/
        s|/etc/haproxy/servers.crt|$SSL_CERT_FILE|; s|/etc/haproxy/|$work/|" >haproxy.cfg
    daemon haproxy haproxy -db -n 100 -f haproxy.cfg
    wait_for is_listening "${balancer##*:}"
}

step "MariaDB encrypts 12 tables with 12 key versions in OpenBao"
start_openbao "$program" "${source##*:}"
bao secrets enable -path=mariadb kv-v2
wait_for bao write mariadb/config max_versions=100
add_key_version
mkdir tables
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

step "only the fifth table needs the fifth key version"
bao kv delete -versions=5 mariadb/1
restart_mariadb
prints '^1000$' read_table 6
rejects '^ERROR' read_table 5
bao kv undelete -versions=5 mariadb/1
restart_mariadb
read_tables
echo "$(sql 'SELECT VERSION()') has read $tables tables with $version key versions"
