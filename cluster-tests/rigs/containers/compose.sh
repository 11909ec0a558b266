#!/usr/bin/env bash
# Tests docker-compose.yml with a real Docker engine, and with the commands of the README and the manual.
#
#     cluster-tests/rigs/containers/compose.sh [--store containerd|classic] [--readme-only] KES [MINIO MC]
#     cluster-tests/rigs/containers/compose.sh --own-engine [--readme-only] KES
#
# By default, Docker runs in the sandbox of sandbox.sh, without a registry. The image then gets the program KES instead
# of compiling it, and the images of Jaeger and the object store are built from the real programs. Without MINIO and MC,
# the object store is left out. The exit code is 77 if the sandbox can't start on this machine.
#
#     --store        The image store of Docker in the sandbox. The default is containerd.
#     --readme-only  Runs only the commands of the README.
#     --own-engine   Uses this machine's engine, which compiles the program and pulls the other images. The test has its
#                    own project name, tags and ports, so a cluster from docker-compose.yml can keep running.
set -euo pipefail
root=$(realpath "$(dirname "$0")/../../..")
export DOCKER_CONFIG=${DOCKER_CONFIG:-$HOME/.docker}
if [ -z "${KES_ISOLATED:-}" ]; then
    [[ " $* " != *" --own-engine "* ]] || writable=(--write "$DOCKER_CONFIG")
    exec "$root/scripts/testing/isolate.sh" --caches "${writable[@]}" bash "$0" "$@"
fi

store=containerd engine=sandbox scope=all programs=()
usage() { sed -n '2,14s/^# \{0,1\}//p' "$0" >&2 && exit 2; }
while [ $# -gt 0 ]; do
    case $1 in
    --store) store=${2:-} && shift ;;
    --readme-only) scope=readme ;;
    --own-engine) engine=own ;;
    -*) usage ;;
    *) programs+=("$(realpath -e "$1")") ;;
    esac
    shift || usage
done
[[ $store =~ ^(containerd|classic)$ && $engine${#programs[@]} =~ ^(own1|sandbox1|sandbox3)$ ]] || usage
cd "$root"
. cluster-tests/rigs/containers/sandbox.sh

if [ "$engine" = sandbox ]; then
    require_sandbox
    jaeger=$(bash cluster-tests/rigs/jaeger/build.sh)
    create_sandbox "compose-$store"
    names=(kes minio mc)
    for index in "${!programs[@]}"; do cp "${programs[index]}" "$RUN/data/bin/${names[index]}"; done
    cp "$jaeger" "$RUN/data/bin/jaeger"
    run_in_sandbox cluster-tests/rigs/containers/compose-checks.sh "$scope" "$store"
    exit
fi

# The commands of the manual write to the home directory, so give them an empty one.
HOME=$(mktemp -d)
export COMPOSE_PROJECT_NAME=keswick-test-$SRANDOM
unset COMPOSE_FILE COMPOSE_PROFILES
clean_up() {
    local code=$?
    # `timeout` passes the signal on to all processes of the checks.
    [ -z "$(jobs -pr)" ] || { kill "$!" && wait; }
    [ "$code" = 0 ] || docker compose --profile minio logs --tail 30 || true
    docker compose --profile minio down -v --remove-orphans || true
    docker image rm "$COMPOSE_PROJECT_NAME"{,-init} || true
    rm -rf "$HOME"
}
copy_checkout "$HOME/project"
cd "$HOME/project"
trap clean_up EXIT
trap 'exit 1' INT TERM
sed -i "s/^\( *image: \)keswick/\1$COMPOSE_PROJECT_NAME/" docker-compose.yml
free=$((20000 + RANDOM % 10000))
mapfile -t ports < <(grep -oP '"127\.0\.0\.1:\K\d+' docker-compose.yml)
for port in "${ports[@]}"; do
    while ((free += 1)) && [ -n "$(ss -Htln "sport = $free")" ]; do :; done
    sed -i "s/127\.0\.0\.1:$port\b/127.0.0.1:$free/g" docker-compose.yml README.md
done
mkdir "$HOME/bin"
cp "${programs[0]}" "$HOME/bin/kes"
PATH=$HOME/bin:$PATH TMPDIR=$HOME timeout 2h bash cluster-tests/rigs/containers/compose-checks.sh "$scope" </dev/null &
wait "$!"
