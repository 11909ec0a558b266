# Enters a new temporary directory, and defines functions that control the nodes that `kes init --nodes` writes there.
# Source it from the repository root, with the absolute path of the program in `kes`.
: "${kes:?}"
. cluster-tests/rigs/common/workspace.sh
declare -A pids=()
cd "$work" || exit

address() { echo "127.0.0.1:$((7363 + 10 * $1))"; } # N
# Servers and clients get only these variables, so that the caller's settings can't redirect them.
environment=(PATH="$PATH" HOME="$work" KES_SERVER="https://$(address 1)")
# Prefix of a command that first loads a file with variables: "${with_variables[@]}" FILE COMMAND...
with_variables=(bash -c '. "$1" && exec "${@:2}"' bash)
client() { env -i "${environment[@]}" timeout --foreground 120 "$@"; }
admin() { client "${with_variables[@]}" kes-cluster/admin.env "$kes" "$@"; }

start() { # NAME COMMAND...
    env -i "${environment[@]}" "${@:2}" >>"$1.log" 2>&1 &
    pids[$1]=$!
}
# Stops a program, which must exit without an error.
shut_down() { # NAME
    kill "${pids[$1]}"
    client tail --pid "${pids[$1]}" --sleep-interval 0.1 --follow /dev/null || fail "$1 does not stop after SIGTERM"
    wait "${pids[$1]}" || fail "$1 has exited with $?"
    unset "pids[$1]"
}
start_node() { start "node$1" "$kes" server --config "kes-cluster/node$1/config.yml"; } # N
# Starts nodes, and waits until they are ready and the cluster is healthy.
start_nodes() { # N...
    local node
    for node in "$@"; do start_node "$node"; done
    for node in "$@"; do admin cluster status --wait --server "$(address "$node")" >/dev/null; done
}

# Unpacks a directories.tar.xz of compatibility/releases, and adapts the absolute paths in it to this directory.
unpack_directories() { # ARCHIVE
    tar --extract --no-same-owner --file "$1"
    grep -rlIF "$(<origin)/" . | xargs sed -i "s|$(<origin)/|$work/|g"
    openssl x509 -checkend 86400 -in kes-cluster/node1/server.crt >/dev/null ||
        fail "the certificates in $1 have expired: see 'Directories' in cluster-tests/rigs/compatibility/releases/README.md"
}

presented_certificate() { # N
    # Ignore the error: the node ends the connection, because this client has no certificate.
    { client openssl s_client -connect "$(address "$1")" </dev/null 2>/dev/null || true; } | openssl x509
}
presents() { [ "$(presented_certificate "$1")" = "$2" ]; } # N CERTIFICATE
# Runs `kes cert renew`, and waits until each of the first three nodes presents a new certificate.
renew() { # [OPTION]
    local node new former=()
    for node in 1 2 3; do former[node]=$(presented_certificate "$node"); done
    admin cert renew "$@"
    for node in 1 2 3; do
        new=$(openssl x509 -in "kes-cluster/node$node/server.crt")
        [ "$new" != "${former[node]}" ] || fail "node$node has no new certificate"
        retry 120 presents "$node" "$new" || fail "node$node does not present its new certificate"
    done
}
