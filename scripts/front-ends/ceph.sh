#!/usr/bin/env bash
# Tests that a small Ceph cluster stores objects with SSE-KMS through the Vault transit API, before and after a key
# rotation and the loss of a Keswick node.
# Usage: scripts/front-ends/ceph.sh KES
# Needs root, Debian's ceph-common, ceph-mon, ceph-osd and radosgw, and Python with boto3 (PYTHON selects it).
set -euo pipefail
[ -n "${KES_ISOLATED:-}" ] || exec "$(dirname "$0")/../isolate.sh" bash "$0" "$@"
cd "$(dirname "$0")/../.."
kes=$(realpath "$1") objects=$PWD/scripts/front-ends/objects.py python=${PYTHON:-python3}
[[ $python != */* || $python = /* ]] || python=$PWD/$python # keep symlinks: their target lacks the libraries

export DEV_CLUSTER_CONFIG=$'transit:\n  enabled: true\n'
. scripts/front-ends/cluster.sh
"$kes" key create objects

mkdir "$work/ceph"
cd "$work/ceph"
mkdir run mon osd rgw
(umask 077 && printf %s "$KES_API_KEY" >token)
monitor="[v2:127.0.0.1:$((first + 30)),v1:127.0.0.1:$((first + 31))]" gateway=127.0.0.1:$((first + 32))
fsid=$(cat /proc/sys/kernel/random/uuid)
cat >ceph.conf <<END
[global]
fsid = $fsid
mon host = $monitor
public addr = 127.0.0.1
osd pool default size = 1
osd pool default min size = 1
osd pool default pg num = 4
osd crush chooseleaf type = 0
mon allow pool size one = true
mon data avail warn = 1
mon data avail crit = 1
run dir = $PWD/run
log file = $PWD/\$name.log
admin socket = $PWD/run/\$name.asok
pid file = $PWD/run/\$name.pid
keyring = $PWD/keyring
[mon.a]
mon data = $PWD/mon
[osd.0]
osd data = $PWD/osd
osd objectstore = memstore
[client.rgw]
rgw data = $PWD/rgw
rgw frontends = beast endpoint=$gateway
# As the manual says, but for the addresses and paths.
rgw crypt require ssl = false
$(sed -n '/^rgw crypt/p' "$OLDPWD/src/docs/vault-transit.md" |
    sed "s|https://kes.example.org:7373|$second|; s|/etc/ceph/kes.token|$PWD/token|; s|/etc/ceph/kes-ca.pem|$SSL_CERT_FILE|")
END
export CEPH_CONF=$PWD/ceph.conf
monmaptool --create --addv a "$monitor" --fsid "$fsid" monmap >/dev/null
ceph-authtool --create-keyring keyring --gen-key -n mon. --cap mon 'allow *' >/dev/null
for name in client.admin client.rgw osd.0; do
    ceph-authtool keyring -n $name --gen-key --cap mon 'allow *' --cap osd 'allow *' --cap mgr 'allow *' >/dev/null
done
ceph-mon --mkfs -i a --monmap monmap --keyring keyring
ceph-mon -i a -f >mon.out 2>&1 &
pids+=($!)
osd=$(cat /proc/sys/kernel/random/uuid)
timeout 60 ceph osd new "$osd"
ceph-osd -i 0 --mkfs --osd-uuid "$osd" >osd.out 2>&1
ceph-osd -i 0 -f >>osd.out 2>&1 &
pids+=($!)
timeout 60 ceph osd crush add osd.0 1 root=default host=here
radosgw -n client.rgw -f >rgw.out 2>&1 &
pids+=($!)
until (exec 3<>"/dev/tcp/${gateway/:/\/}") 2>/dev/null; do sleep 0.5; done # else radosgw-admin creates the same pools
timeout 60 radosgw-admin user create --uid=user --display-name=user --access-key=access --secret=secret >/dev/null 2>&1
"$python" "$objects" "http://$gateway" "$kes key rotate objects && $kill_node" || { tail -20 rgw.out client.rgw.log >&2; exit 1; }
