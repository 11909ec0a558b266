# Steps that the scripts of the clients share. Source this file first, in a script with the arguments KES CLIENTS.
# Moves the script into its own mount and network namespace, starts three nodes, and enters a temporary directory.
here=$(realpath "$(dirname "$0")")
[ $# -ge 2 ] || { sed -n 's/^# Usage/Usage/p' "$0" >&2 && exit 2; }
[ -n "${KES_ISOLATED:-}" ] || exec "$here/../../../scripts/testing/isolate.sh" --loopback bash "$0" "$@"
# A client that ignores its endpoint would connect to Amazon, so never run one with a route to another machine.
routes=$(PATH=$PATH:/usr/sbin:/sbin && ip -4 route && ip -6 route show default)
[ -z "$routes" ] || { echo "$0 must run in scripts/testing/isolate.sh --loopback" >&2 && exit 1; }
kes=$(realpath "$1") clients=$(realpath "$2")
cd "$here/../../.." || exit

export DEV_CLUSTER_CONFIG=$'transit:\n  enabled: true\naws_kms:\n  enabled: true\n'
. cluster-tests/rigs/clients/cluster.sh
cd "$work" || exit

secret="4111 1111 1111 1111"
# Region and account differ from the defaults of the server, because some clients compare ARNs.
region=eu-west-1
key_arn() { echo "arn:aws:kms:$region:111122223333:key/$1"; }

# Selects the node and the identity (default: the admin) that `client` uses. `kes` uses the same node, as the admin.
connect() { # NODE [API-KEY]
    local credentials
    KES_SERVER=$(node_url "$1") api_key=${2:-$KES_API_KEY}
    credentials=$(aws_credentials)
    mapfile -t environment <<<"$credentials"
    environment+=(
        PATH="$work/commands:$clients/python/bin:$clients/programs/bin:$clients/etcd/bin:$clients/terraform/bin:/usr/sbin:/usr/bin:/sbin:/bin"
        HOME="$work" LANG=C.UTF-8
        VAULT_ADDR="$KES_SERVER" VAULT_TOKEN="$api_key" VAULT_CACERT="$SSL_CERT_FILE"
        AWS_ENDPOINT_URL="$KES_SERVER" AWS_ENDPOINT_URL_KMS="$KES_SERVER" AWS_CA_BUNDLE="$SSL_CERT_FILE"
        AWS_REGION="$region" AWS_DEFAULT_REGION="$region"
        AWS_EC2_METADATA_DISABLED=true CHECKPOINT_DISABLE=1 SOPS_DISABLE_VERSION_CHECK=1
    )
}

# Runs a client with a time limit, and with no environment variables except those of `connect`.
client() { env -i "${environment[@]}" timeout --foreground --kill-after 10 300 "$@"; }

# Runs commands of the manual like `client`, as if they were pasted into SHELL. Needs common/manual-blocks.sh.
paste_as_client() { client bash -c "$(declare -f paste_into)"'; paste_into "$@"' bash "$@"; } # SHELL COMMANDS

# Lets clients run PROGRAM by the NAME that the manual uses.
add_command() { mkdir -p "$work/commands" && ln -s "$2" "$work/commands/$1"; } # NAME PROGRAM

# Runs a client in the background, with its output in NAME.log. Stops the previous client with that name.
declare -A daemons=()
daemon() { # NAME COMMAND...
    [ -z "${daemons[$1]:-}" ] || stop "${daemons[$1]}"
    env -i "${environment[@]}" timeout --foreground --kill-after 5 1800 "${@:2}" >"$work/$1.log" 2>&1 &
    daemons[$1]=$!
}

is_listening() { (: <>"/dev/tcp/127.0.0.1/$1"); }

# Kills the first node, and waits until the other nodes accept a change.
kill_first_node() {
    kill_node 1
    wait_for create_unused_key
}
create_unused_key() { KES_SERVER=$second "$kes" key create "unused-$SRANDOM"; }

# Restarts the nodes with a KV mount.
enable_kv() { # MOUNT
    DEV_CLUSTER_CONFIG=$'transit:\n  enabled: true\n  kv_mount: '$1$'\naws_kms:\n  enabled: true\n'
    start_cluster
    wait_for prints '^ *Level *[6-9]' "$kes" cluster status
}

# Sets `leader` and `follower` to the numbers of two nodes.
find_leader() {
    leader=$(wait_for leader_number)
    # shellcheck disable=SC2034 # The caller uses it.
    follower=$((leader % 3 + 1))
}
leader_number() { grep -oP '^ *Leader +node\K\d' <<<"$("$kes" cluster status)"; }

# Prints a new API key, whose policy allows only the given operations with one key. An OPERATION may also be a full path.
api_key_for() { # KEY OPERATION...
    local new identity rule rules=''
    for rule in "${@:2}"; do
        [[ $rule == /* ]] || rule=/v1/key/$rule/$1
        rules+="\"$rule\","
    done
    new=$("$kes" identity 2>/dev/null) && identity=$("$kes" identity of "$new") &&
        "$kes" policy create --force "$identity" - <<<"{\"allow\": [${rules%,}]}" >&2 &&
        "$kes" policy assign "$identity" "$identity" >&2 &&
        echo "$new"
}

# Tests a client with a rotation, a second node, a restart of all nodes, and a policy that allows only the OPERATIONs
# with KEY. Both keys must exist, and KEY must be at version 1. DENIED is a pattern for the client's message about a
# missing permission. The script of the client defines two functions, and may replace the defaults below:
#
#     encrypt KEY NAME    encrypts $secret, and stores the result under NAME
#     decrypt KEY NAME    prints the plaintext of NAME
common_steps() { # KEY OTHER-KEY DENIED OPERATION...
    local key=$1 other=$2 denied=$3 restricted
    step "rotation"
    reconnect 1
    encrypt "$other" other
    encrypt "$key" old
    rotate "$key"
    encrypt "$key" new

    step "a second node, after the first is killed"
    kill_first_node
    reconnect 2
    decrypts "$key" old
    decrypts "$key" new

    step "a restart of all nodes"
    start_cluster
    decrypts "$key" old
    decrypts "$other" other

    step "a policy for one key"
    restricted=$(api_key_for "$key" "${@:4}")
    reconnect 2 "$restricted"
    encrypt "$key" restricted
    decrypts "$key" restricted
    rejects "$denied" encrypt "$other" denied
    rejects "$denied" decrypt "$other" other

    step "only data from before the rotation needs the old key version"
    "$kes" key version disable "$key" 1
    decrypts "$key" new
    rejects "$disabled" decrypt "$key" old
    connect 2
}
decrypts() { prints "^$secret\$" decrypt "$@"; }
rotate() { "$kes" key rotate "$1"; }
reconnect() { connect "$@"; }
# Pattern for the client's message about a disabled key version.
disabled='disallowed by policy|DisabledException'

connect 1
