# The checks of compose.sh, which runs this file in a copy of the project: bash compose-checks.sh all|readme [STORE]
#
# The README defines `kes` and `mc` as shell functions that run in containers. The checks use these functions too.
set -euo pipefail
: "${KES_ISOLATED:?}"
. cluster-tests/rigs/containers/checks.sh
manual=src/docs/deploy/containers.md has_object_store=yes logs=$HOME

if [ -n "${KES_SANDBOX:-}" ]; then
    step "Docker with the $2 image store"
    . cluster-tests/rigs/containers/engine.sh
    logs=/logs
    jq -n --arg store "$2" '{features: {"containerd-snapshotter": ($store == "containerd")}}' >/run/docker.json
    start_docker --config-file /run/docker.json
    stand_in "$(grep -o 'jaegertracing/[^ ]*' docker-compose.yml)" 'COPY jaeger /' 'USER 10001' 'ENTRYPOINT ["/jaeger"]'
    if [ -e /data/bin/minio ]; then
        stand_in "$(grep -o 'pgsty/[^ ]*' docker-compose.yml)" 'COPY minio mc /usr/bin/' \
            'ENV MINIO_CALLHOME_ENABLE=off MINIO_UPDATE=off' 'ENTRYPOINT ["minio"]'
    else
        has_object_store=''
    fi
fi

# Writes the output of a command to $logs/output, and prints it if the command fails.
quietly() { # COMMAND...
    exec 3>&1 4>&2 >"$logs/output" 2>&1
    trap 'tail -n 30 "$logs/output" >&4' EXIT
    "$@"
    trap - EXIT
    exec >&3 2>&4 3>&- 4>&-
}
compose() { quietly docker compose "$@"; }
# Runs the commands of a section in this shell.
follow() { # PAGE TITLE [NUMBER]
    local code
    code=$(commands "$1" "$2" sh "${3:-}")
    quietly eval "$code"
}
# Pastes a section of the README into zsh, which has the functions of the other sections.
follow_readme() { # TITLE
    local code
    code=$(commands README.md "$1")
    quietly paste_into zsh "$readme_functions"$'\n'"$code"
}
readme_functions=$(grep '^[a-z]*() {' README.md)
eval "$readme_functions"
printed() { grep -qE "$1" "$logs/output" || { cat "$logs/output" && echo "not printed: $1" && return 1; }; }
inspect_nodes() { docker compose ps -aq node1 node2 node3 | xargs docker inspect -f "$1" | xargs; }
check_cluster() {
    retry 120 is_healthy
    has_first_key
}
# Searches Jaeger as the README says. Succeeds if the trace of the creation of KEY has spans of all three nodes.
is_traced() { # KEY
    curl -fsS --noproxy '*' --get "http://$(docker compose port jaeger 16686)/api/traces" -d service=kes \
        --data-urlencode "operation=$(grep -oP 'the operation `\K[^`]+' README.md)" \
        --data-urlencode "tags={\"kes.key.name\":\"$1\"}" |
        jq -e 'any(.data[]; [.processes[].tags[] | select(.key == "service.instance.id").value] | unique | length == 3)'
}

step "the README: three nodes and a first key"
follow_readme 'Three nodes with Docker Compose'
printed '"ciphertext"'
[ "$(inspect_nodes '{{.State.Health.Status}}')" = 'healthy healthy healthy' ]
create_first_key
check_cluster
if [ -n "${KES_SANDBOX:-}" ] && grep keswick /logs/pulls.log; then
    echo "Docker has tried to pull an image that it must build" && exit 1
fi

step "a create is one trace across the nodes"
retry 60 is_traced first

if [ -n "$has_object_store" ]; then
    step "the README: an encrypted object"
    follow_readme 'Store an encrypted object'
    printed 'SSE-KMS \(arn:aws:kms:minio-default\)'
    printed '^hello$'
    follow_readme 'Check the store'
    printed '^No problems found'
fi

step "the leader is killed"
leader=$(kes cluster status | awk '$2 == "leader" { print $1 }')
compose kill "$leader"
if [ -n "$has_object_store" ]; then
    [ "$(mc cat store/bucket/hello)" = hello ]
fi
retry 60 kes key create second
fails_with "$leader" kes diagnose
compose start "$leader"
check_cluster

step "the README: stop"
follow_readme 'Stop the containers'
[ -z "$(docker compose --profile minio ps -aq)" ]
[ "$1" = all ] || exit 0

step "plain 'docker compose up', and Ctrl-C"
# Enable job control, or the shell would make the background job ignore SIGINT.
set -m
docker compose up >"$logs/up.log" 2>&1 &
set +m
up=$!
are_healthy() { [ "$(inspect_nodes '{{.State.Health.Status}}')" = 'healthy healthy healthy' ]; }
retry 180 are_healthy
check_cluster
# Signal only the Compose plugin. Without a terminal, `docker` forwards its own signal, and a second one kills the containers.
pkill -INT -P "$up"
wait "$up" || true
have_stopped() { [ "$(inspect_nodes '{{.State.Status}}:{{.State.ExitCode}}')" = 'exited:0 exited:0 exited:0' ]; }
retry 60 have_stopped

if [ -n "$has_object_store" ]; then
    step "the object store works while any node is stopped"
    compose --profile minio up -d --wait
    for node in node1 node2 node3; do
        compose stop "$node"
        echo "$node" | quietly mc pipe "store/bucket/$node"
        [ "$(mc cat "store/bucket/$node" store/bucket/hello | xargs)" = "$node hello" ]
        compose start "$node"
        check_cluster
    done
else
    compose up -d --wait
fi

step "the manual: stop a node"
follow "$manual" 'Stop a node'
printed '^another-key$'
check_cluster

step "a program on this machine reaches each node"
(
    unset -f kes
    KES_API_KEY=$(docker compose run --rm -T kes identity /etc/kes/admin.key)
    export KES_API_KEY KES_CA_FILE=$logs/keswick.crt
    docker compose run --rm -T --entrypoint cat init /secrets/node/server.crt >"$KES_CA_FILE"
    for node in node1 node2 node3; do KES_SERVER=https://$(docker compose port "$node" 7373) has_first_key; done
)

step "the manual: renew an expired certificate"
compose stop node1 node2 node3
compose run --rm --entrypoint sh init -c 'cd /secrets/node &&
    kes identity new --force --p256 --expiry 0s --key server.key --cert server.crt --dns node1,node2,node3 && cp server.crt ../admin'
compose up -d --no-deps node1 node2 node3
retry 120 fails_with 'has expired' has_first_key
fails_with "'What expires'" kes diagnose
follow "$manual" 'Renew the certificate'
check_cluster
[ -z "$has_object_store" ] || [ "$(mc cat store/bucket/hello)" = hello ]

step "a volume is removed"
volume=$(docker inspect -f '{{range .Mounts}}{{if eq .Destination "/var/lib/kes"}}{{.Name}}{{end}}{{end}}' "$(docker compose ps -q node2)")
compose rm -sf node2
quietly docker volume rm "$volume"
compose up -d
retry 120 sh -c 'docker compose logs node2 | grep "kes cluster replace node2"' || { docker compose logs node2 && false; }
quietly kes cluster remove node2
quietly kes cluster join node2 node2:7374
check_cluster

step "the manual: back up, delete and restore"
fails_with 'ead-only file system' kes cluster snapshot save /var/lib/kes/backup
follow "$manual" 'Back up the keys'
follow "$manual" 'Stop or delete everything'
follow "$manual" 'Restore the keys'
check_cluster
step "passed with Docker $(docker version -f '{{.Server.Version}}') and Compose $(docker compose version --short)"
