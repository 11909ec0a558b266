# Configures three nodes of $kes, and enters their folder. Sourced by the other scripts in this folder.

: "${kes:?}"
. cluster-tests/rigs/common/cluster.sh
configure_nodes
cd "$work/nodes" || exit

status() { "$kes" cluster status --json -s "$(node_url "$1")"; }
field() { grep -o "\"$1\": *\"\{0,1\}[^\",}]*" | head -n 1 | sed 's/.*: *"\{0,1\}//'; }
is_healthy() { [ "$(status "$1" | field health)" = healthy ]; }
create() { KES_SERVER=$(node_url "$1") "$kes" key create "$2" >/dev/null; }
dek() { KES_SERVER=$(node_url "$1") "$kes" key dek "$2" >/dev/null; }
