# Follows deploy/one-machine.md as a user who is not root. one-machine.sh runs this file in the sandbox.
set -euo pipefail
: "${KES_ISOLATED:?}" "${KES_SANDBOX:?}"
. cluster-tests/rigs/containers/checks.sh
manual=$PWD/src/docs/deploy/one-machine.md

if [ "$EUID" = 0 ]; then
    step "Docker, and a user of its group"
    . cluster-tests/rigs/containers/engine.sh
    groupadd docker
    useradd --create-home --uid 1234 --groups docker alice
    start_docker --group docker
    stand_in minio:sandbox 'COPY minio mc /usr/bin/' 'ENV MINIO_CALLHOME_ENABLE=off MINIO_UPDATE=off' 'ENTRYPOINT ["minio"]'
    chmod -R a+rX /data/{bin,project} && chmod a+rx / /data && ln -s /data/project ~alice/keswick
    exec setpriv --reuid alice --regid alice --init-groups env HOME=/home/alice bash "$0"
fi

export MC_HOST_store=http://admin:test-password@minio:9000
# Runs a block of the page, and leaves its output in ~/output.
follow() { # TITLE [NUMBER]
    commands "$manual" "$1" sh "${2:-}" | sed 's/USER:PASSWORD/admin:test-password/; s/BUCKET/rule/' >~/block
    bash -euo pipefail ~/block >~/output 2>&1 || { cat ~/block ~/output && return 1; }
}
compose() { docker compose --progress quiet "$@"; }
kes() { compose run --rm -T kes "$@"; }
mc() { compose exec -T -e MC_HOST_store minio mc "$@"; }

objects=(rule/old auto/old)
# Writes an object to a bucket with a rule, and one to a bucket without. Reads all objects, and searches MinIO's disk for the new ones.
check_store() { # NAME
    local name
    retry 180 mc cat "store/${objects[-1]}"
    for name in {rule,auto}/"$1"; do
        echo "secret $name" | mc pipe "store/$name" >/dev/null
        objects+=("$name")
    done
    for name in "${objects[@]}"; do [ "$(mc cat "store/$name")" = "secret $name" ]; done
    compose exec -T minio grep -rahoE 'secret (rule|auto)/[a-z-]*' /data | sort -u | diff - <(printf 'secret %s/old\n' auto rule)
}
restore() {
    follow Restore 1
    follow Restore 2
    check_store "$1"
    # The old objects and the bucket without a rule cause warnings.
    follow Restore 3 >/dev/null || true
    grep -q 'encrypted with minio-default' ~/output
    if grep -E '^critical|^warning' ~/output | grep -v 'plain text'; then return 1; fi
}

step "a MinIO with unencrypted objects"
mkdir ~/store
cd ~/store
own_settings() {
    cat <<END
    image: minio:sandbox
    command: server /data
END
}
login='MINIO_ROOT_USER: admin\n      MINIO_ROOT_PASSWORD: test-password'
printf 'services:\n  minio:\n%s\n    environment:\n      %b\n    volumes:\n      - objects:/data\n' "$(own_settings)" "$login" >compose.yml
volume='volumes: { objects: { name: objects, external: true } }'
docker volume create objects >/dev/null
echo "$volume" >>compose.yml
compose up -d
retry 120 mc mb store/rule store/auto
for name in "${objects[@]}"; do echo "secret $name" | mc pipe "store/$name" >/dev/null; done

step "the page adds Keswick"
follow 'Build the image'
count=$(for block in 1 2 3 4; do commands "$manual" 'Add Keswick' sh $block; done | sed 's/&&\||\|;/\n/g' | grep -c .)
[ "$count" -le 12 ]
follow 'Add Keswick' 1
{
    commands "$manual" 'Add Keswick' yaml | sed "s|^    environment:|&\n      $login|; s|^    volumes:|&\n      - objects:/data|"
    own_settings
    echo "$volume"
} >compose.yml
follow 'Add Keswick' 2
follow 'Add Keswick' 3
retry 120 mc cat store/rule/old
follow 'Add Keswick' 4
grep -qF "$(commands "$manual" 'Add Keswick' text)" ~/output
check_store first

step "the node has its ID, an audit log, a protected key, a snapshot, and no port"
grep -q '^  id:' kes-cluster/node1/config.yml
prints minio-default kes audit search --key minio-default
fails_with 'deletion is not allowed' kes key rm minio-default
[ -z "$(docker port "$(compose ps -q keswick)")" ]
retry 180 sh -c 'docker compose run --rm kes cluster snapshot show "$(ls kes-snapshots/*.snapshot | tail -n 1)" | grep minio-default'
follow 'Back up'
retry 180 mentions 'No problems found' kes diagnose

step "restarts in either order"
for order in 'keswick minio' 'minio keswick'; do
    compose stop
    for service in $order; do compose start "$service"; done
    check_store "${order// /-}"
done

step "down and up keep the user's edits"
echo '# my edit' >>kes-cluster/node1/config.yml
sha256sum kes-cluster/node1/* minio-access/* ./*.yml >~/files
compose down
compose up -d
check_store down-and-up
sha256sum --check --quiet ~/files

step "the node's certificate is renewed"
kes cert renew >/dev/null
compose restart minio
check_store renewed

step "the node loses its data while MinIO runs"
compose rm -sf keswick
docker volume rm store_kes-data >/dev/null
compose up -d --wait keswick
retry 120 mentions 'kes cluster bootstrap' compose logs keswick
for bucket in rule auto; do
    if echo "secret $bucket/lost" | mc pipe "store/$bucket/lost" >/dev/null 2>&1; then fail "an upload succeeds without keys"; fi
done
restore restored

step "a new machine has only the backup, and starts with a release"
compose down -v
mkdir ~/new-store
cp -r kes-cluster minio-access kes-snapshots ./*.yml ~/new-store
cd ~/new-store
# The snapshot of another cluster, whose ID sorts last.
echo other >kes-snapshots/kes-ffffffffffffffffffffffffffffffff-20200101T000000Z.snapshot
# The release's command line lacks KES_API_KEY_FILE, so it keeps the current image.
docker tag keswick:production keswick:cli
echo 'services: { kes: { image: "keswick:cli" } }' >compose.override.yml
printf 'FROM keswick:cli\nCOPY kes-released /usr/bin/kes\n' | docker build -q -t keswick:production -f - /data/bin >/dev/null
restore new-machine
version() { kes cluster status --wait --json | jq -r '.members[0].version'; }
released=$(version)

step "the upgrade, the way back, and the upgrade again"
follow Upgrade 1
follow Upgrade 2
[ "$(version)" != "$released" ]
check_store upgraded
follow Upgrade 3
[ "$(version)" = "$released" ]
follow Upgrade 2
[ "$(version)" != "$released" ]
check_store upgraded-again

step "no snapshot goes to the container's own file system"
in_image=(docker run --user "$(id -u)" --volume "$PWD/kes-cluster/node1:/etc/kes:ro" --volume "$PWD:/project" --workdir /project
    --env KES_SERVER=keswick:7373 --env KES_API_KEY_FILE=kes-cluster/admin.apikey --env KES_CA_FILE=kes-cluster/servers.crt)
fails_with 'disappear with the container' "${in_image[@]}" --rm --network new-store_default keswick:production \
    cluster snapshot save /var/backups/kes/saved
compose stop
"${in_image[@]}" --detach --name bare --hostname keswick --volume new-store_kes-data:/var/lib/kes keswick:production >/dev/null
retry 180 mentions 'disappear with the container' docker exec bare kes diagnose
step "passed with Docker $(docker version -f '{{.Server.Version}}') and Compose $(docker compose version --short)"
