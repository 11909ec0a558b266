# Follows guide/one-machine.md as a user who is not root. one-machine.sh runs this file in the sandbox.
set -euo pipefail
: "${KES_ISOLATED:?}" "${KES_SANDBOX:?}"
. cluster-tests/rigs/containers/checks.sh
manual=$PWD/src/docs/guide/one-machine.md handbook=$PWD/src/docs/deploy/containers.md

if [ "$EUID" = 0 ]; then
    step "Docker, and a user of its group"
    . cluster-tests/rigs/containers/engine.sh
    groupadd docker
    useradd --create-home --uid 1234 --groups docker alice
    start_docker --group docker
    stand_in minio:sandbox 'COPY minio mc /usr/bin/' 'ENV MINIO_CALLHOME_ENABLE=off MINIO_UPDATE=off MC_CONFIG_DIR=/tmp/.mc' \
        'RUN mkdir -m 777 /data' 'ENTRYPOINT ["minio"]'
    chmod -R a+rX /data/{bin,project} && chmod a+rx / /data && ln -s /data/project ~alice/keswick
    exec setpriv --reuid alice --regid alice --init-groups env HOME=/home/alice bash "$0" "$@"
fi

# Runs a block of the page, and leaves its output in ~/output. The file ~/stored.key stands for a password manager.
follow() { # TITLE [NUMBER]
    commands "$manual" "$1" sh "${2:-}" | sed -E "s/USER:PASSWORD@minio/admin:test-password@$address/
        s,^cat kes-cluster/recovery.key,& >~/stored.key,; s,recovery-key (confirm|-),& <~/stored.key," >~/block
    bash -euo pipefail ~/block >~/output 2>&1 || { cat ~/block ~/output && return 1; }
}
compose() { docker compose --progress quiet "$@"; }
kes() { compose run --rm -T kes "$@"; }
mc() { compose exec -T -e MC_HOST_store minio mc "$@"; }
as_user() { MC_HOST_store=${MC_HOST_store/admin/bob} mc "$@"; }
plain_text() { compose exec -T minio grep -rahoE 'secret (rule|auto)/[a-z0-9-]*' /data | sort -u || true; }

# Writes an object to a bucket with a rule, and one to a bucket without. Reads all objects, and searches MinIO's disk for the new ones.
check_store() { # NAME
    local name
    retry 180 as_user cat "store/${objects[-1]}"
    for name in {rule,auto}/"$1"; do
        echo "secret $name" | mc pipe "store/$name" >/dev/null
        objects+=("$name")
    done
    [ "$(mc cat "${objects[@]/#/store/}")" = "$(printf 'secret %s\n' "${objects[@]}")" ]
    [ "$(plain_text)" = "$old_plain_text" ]
}
# Runs a block with `kes diagnose --store`. Only the bucket without a rule may cause a finding.
diagnose() { # TITLE NUMBER
    follow "$@" >/dev/null || true
    grep -qF "$(commands "$manual" 'Add Keswick' text)" ~/output || { cat ~/output && return 1; }
    if grep -E '^critical|^warning' ~/output | grep -v 'auto: .*no encryption rule'; then return 1; fi
}
restore() { # NAME
    follow Restore 2
    ! grep -q '^  id:' kes-cluster/node1/config.yml || kes cluster bootstrap
    follow Restore 3
    follow Restore 4
    check_store "$1"
    diagnose Restore 5
    grep -q "encrypted with $default_key" ~/output
}

# Writes the user's Compose file. Standard input has the service `minio`, to which the user's own lines are added.
write_compose_file() {
    sed "s|^    environment:|&\n      MINIO_ROOT_USER: admin\n      MINIO_ROOT_PASSWORD: test-password|
        s|^    environment:|&${static_key:+\n      MINIO_KMS_SECRET_KEY: $static_key}|
        s|^    volumes:|&\n      - objects:/data|" >compose.yml
    printf '    %s\n' 'image: minio:sandbox' 'command: server /data' "${own_settings[@]}" >>compose.yml
    echo "volumes: { objects: { name: $scenario, external: true } }" >>compose.yml
}
# Starts a MinIO with these settings in a new project, and gives it objects and a user. With `static_key`, it encrypts them.
start_minio() { # [SETTING...]
    own_settings=("$@") objects=(rule/old auto/old)
    export MC_HOST_store=http://admin:test-password@$address:9000
    mkdir ~/"$scenario"
    cd ~/"$scenario"
    docker volume create "$scenario" >/dev/null
    printf '%s\n' services: '  minio:' '    environment:' ${static_key:+'      MINIO_KMS_AUTO_ENCRYPTION: "on"'} '    volumes:' | write_compose_file
    compose up -d

    retry 120 mc mb store/rule store/auto
    for name in "${objects[@]}"; do echo "secret $name" | mc pipe "store/$name" >/dev/null; done
    retry 120 mc admin user add store bob test-password
    mc admin policy attach store readwrite --user bob >/dev/null
    old_plain_text=$(plain_text)
    [ "$old_plain_text" = "$([ -n "$static_key" ] || printf 'secret %s/old\n' auto rule)" ]
}
# Follows steps 1 and 2.
add_files() {
    follow 'Add Keswick' 1
    commands "$manual" 'Add Keswick' yaml | write_compose_file
}
# Follows step 5. Then removes the rule of one bucket, so that only MinIO's own settings encrypt its objects.
finish() {
    retry 120 mc cat store/rule/old
    diagnose 'Add Keswick' 4
    for bucket in rule auto; do prints "$default_key" mc encrypt info "store/$bucket"; done
    mc encrypt clear store/auto >/dev/null
    check_store first
}
add_keswick() {
    add_files
    follow 'Add Keswick' 2
    follow 'Add Keswick' 3
    finish
}

# Returns whether the container of a service is missing, or has exited since its creation.
has_failed() { [ "$(docker inspect -f '{{.State.Running}} {{.RestartCount}}' "$scenario-$1-1" 2>/dev/null)" != 'true 0' ]; } # SERVICE
has_failed_or() { has_failed "$1" || "${@:2}"; }                                                                             # SERVICE COMMAND...
# Gives a service a new container. Returns whether the command then succeeds, or the service has failed.
recreate() { # SERVICE COMMAND...
    docker rm --force "$scenario-$1-1" >/dev/null 2>&1
    # Ignore the error: Compose refuses to start a service that lacks a file.
    compose up -d "$1" >/dev/null 2>&1 || true
    retry 180 has_failed_or "$@" || fail "$1 neither works nor exits"
    ! has_failed "$1"
}
starts_again() { recreate minio mc ls store; }
node_starts_again() { recreate keswick kes status --check ready; }

life_cycle() {
    step "the page adds Keswick to a MinIO with unencrypted objects"
    count=$(commands "$manual" 'Add Keswick' | sed 's/&&\||\|;/\n/g' | grep -c .)
    [ "$count" -le 12 ]
    start_minio
    add_keswick
    finding=$(grep -oP 'reported with `\K[^…]+' "$manual")
    grep -qF "$finding" ~/output

    step "the node has its ID, an audit log, a protected key, a snapshot, and no port"
    grep -q '^  id:' kes-cluster/node1/config.yml
    prints minio-default kes audit search --key minio-default
    fails_with 'deletion is not allowed' kes key rm --yes minio-default
    [ -z "$(docker port "$(compose ps -q keswick)")" ]
    retry 180 sh -c 'docker compose run --rm kes cluster snapshot show "$(ls kes-snapshots/*.snapshot | tail -n 1)" | grep minio-default'
    follow 'Back up'
    # The first snapshot can be older than MinIO's grant.
    retry 180 prints '"lag_seconds": *0\b' kes backup kes-backup --json
    mentions 'no encryption rule' kes overview --store store
    follow 'Add Keswick' 4
    retry 60 prints '^No problems found' kes overview --store store
    mc encrypt clear store/auto >/dev/null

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
    docker volume rm "${scenario}_kes-data" >/dev/null
    compose up -d --wait keswick
    retry 120 mentions 'kes cluster bootstrap' compose logs keswick
    for bucket in rule auto; do
        if echo "secret $bucket/lost" | mc pipe "store/$bucket/lost" >/dev/null 2>&1; then fail "an upload succeeds without keys"; fi
    done
    if starts_again; then fail "MinIO starts without keys"; fi
    restore restored

    step "a new machine has only the backup, and starts with a release"
    kes cluster root-key new --out new.key
    cat kes-cluster/node1/root.key >>new.key && cp new.key kes-cluster/node1/root.key && kes reload
    fails_with 'lacks root key' kes cluster root-key rotate
    kes backup kes-backup && kes cluster root-key rotate
    compose down -v
    mkdir ~/new-store
    cp -r kes-backup ./*.yml ~/new-store
    cd ~/new-store
    follow Restore 1
    # The snapshot of another cluster, whose ID sorts last.
    echo other >kes-backup/kes-ffffffffffffffffffffffffffffffff-20200101T000000Z.snapshot
    printf 'FROM keswick:production\nCOPY kes-released /usr/bin/kes\n' | docker build -q -t keswick:production -f - /data/bin >/dev/null
    restore new-machine
    version() { kes cluster status --wait --json | jq -r '.members[0].version'; }
    released=$(version)

    step "the upgrade, the way back, and the upgrade again"
    follow Upgrade 1
    [ "$(version)" != "$released" ]
    check_store upgraded
    follow Upgrade 2
    [ "$(version)" = "$released" ]
    follow Upgrade 1
    [ "$(version)" != "$released" ]
    check_store upgraded-again
    follow 'Back up' 2

    step "no snapshot goes to the container's own file system"
    in_image=(docker run --user "$(id -u)" --volume "$PWD/kes-cluster/node1:/etc/kes:ro" --volume "$PWD:/project" --workdir /project
        --env KES_SERVER=keswick:7373 --env KES_API_KEY_FILE=kes-cluster/admin.apikey --env KES_CA_FILE=kes-cluster/servers.crt)
    fails_with 'disappear with the container' "${in_image[@]}" --rm --network new-store_default keswick:production \
        cluster snapshot save /var/backups/kes/saved
    compose stop
    "${in_image[@]}" --detach --name bare --hostname keswick --volume new-store_kes-data:/var/lib/kes keswick:production >/dev/null
    retry 180 mentions 'disappear with the container' docker exec bare kes diagnose
}

lost_files() {
    step "a MinIO with another user and without capabilities"
    start_minio 'user: "1001:1001"' 'cap_drop: [ALL]'
    add_keswick

    step "without any one of our files, MinIO does not start, or it reads and encrypts"
    local file is_of_node
    for file in keswick.yml minio-access{,/service.env} kes-cluster{,/servers.crt,/node1/*} kes-snapshots kes-audit; do
        [[ $file == @(keswick.yml|minio-access*|*/servers.crt) ]] && is_of_node='' || is_of_node=yes
        mv "$file" ~/lost
        # Ignore the result: MinIO must be safe with and without the node.
        [ -z "$is_of_node" ] || node_starts_again || true
        if starts_again; then
            check_store "lost-${#objects[@]}"
            echo "without $file: MinIO reads and encrypts"
        else
            echo "without $file: MinIO does not start"
        fi
        mv --no-target-directory ~/lost "$file"

        # Show that the lost file was the cause.
        [ -z "$is_of_node" ] || node_starts_again
        starts_again
    done
    check_store complete
}

static_key() {
    step "the page imports a static key"
    default_key=my.key static_key=my.key:$(head -c 32 /dev/urandom | base64)
    start_minio
    add_files
    follow 'Add Keswick' 2
    MINIO_KMS_SECRET_KEY=$static_key manual=$handbook follow 'MinIO has a static key'
    if starts_again; then fail "MinIO starts with a static key and a key server"; fi
    cp compose.yml ~/both.yml
    sed -i 's/MINIO_KMS_SECRET_KEY/# &/' compose.yml
    cp compose.yml ~/switched.yml
    compose up -d
    finish

    step "the way back to the static key"
    sed '/env_file:/d; /service\.env/d' ~/both.yml >compose.yml
    if starts_again; then fail "MinIO starts with a static key and an endpoint"; fi
    sed -i '/MINIO_KMS_KES_ENDPOINT/d' compose.yml
    compose up -d
    compose stop keswick
    check_store back

    step "the switch again"
    cp ~/switched.yml compose.yml
    compose up -d
    check_store again
    diagnose 'Add Keswick' 4
}

host_network() {
    step "a MinIO in the host's network"
    address=$(docker network inspect -f '{{(index .IPAM.Config 0).Gateway}}' bridge)
    mapfile -t lines < <(commands "$handbook" "MinIO uses the host's network" yaml)
    start_minio 'network_mode: host'
    own_settings+=("${lines[1]}")
    add_files
    sed -i "s/^  keswick:$/&\n    ${lines[0]}/" keswick.yml
    follow 'Add Keswick' 2
    follow 'Add Keswick' 3
    finish
}

[ $# != 0 ] || set -- life-cycle lost-files static-key host-network
for scenario; do
    # The commands of the page reach MinIO at this address, and give it this default key.
    address=minio default_key=minio-default static_key=''
    [ "$scenario" != "$1" ] || follow 'Build the image'
    "${scenario//-/_}"
    docker ps --all --quiet | xargs docker rm --force >/dev/null
done
step "passed with Docker $(docker version -f '{{.Server.Version}}') and Compose $(docker compose version --short)"
