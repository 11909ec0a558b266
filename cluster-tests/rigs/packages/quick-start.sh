#!/usr/bin/env bash
# Follows the README's section on a server without Docker: cluster-tests/rigs/packages/quick-start.sh [ARCHIVE|KES [SHELL]]
#
# The program KES, or that in the ARCHIVE of a release, replaces `cargo run`. SHELL is bash or zsh. Needs jq.
# On macOS, which has Bash 3.2 and no namespaces,
# the script needs a free port 7373, and leaves its temporary folder behind.
set -euo pipefail
root=$(cd "$(dirname "$0")/../../.." && pwd)
# The README expects the program in `target`.
unset CARGO_TARGET_DIR
if [ "$(uname)" = Linux ] && [ -z "${KES_ISOLATED:-}" ]; then
    [ $# != 0 ] || cargo fetch --locked --manifest-path "$root/Cargo.toml"
    exec "$root/scripts/testing/isolate.sh" --loopback --caches "$0" "$@"
fi
work=$(mktemp -d) server='' shell=${2:-bash}
stop() {
    [ -z "$server" ] || kill "$server" 2>/dev/null || true
    wait
    [ ! -f "$work/server.log" ] || cat "$work/server.log"
    [ "$(uname)" != Linux ] || rm -rf "$work"
}
trap stop EXIT
# shellcheck source=cluster-tests/rigs/common/checks.sh
. "$root/cluster-tests/rigs/common/checks.sh"
# shellcheck source=cluster-tests/rigs/common/manual-blocks.sh
. "$root/cluster-tests/rigs/common/manual-blocks.sh"

start=$(cd "$root" && commands README.md "One server without Docker" sh 1)
use=$(cd "$root" && commands README.md "One server without Docker" sh 2)
if [ $# = 0 ]; then
    cd "$root"
else
    mkdir -p "$work/target/debug"
    case $1 in
    *.tar.gz) tar -xf "$1" -C "$work/target/debug" --strip-components 1 ;;
    *) cp "$1" "$work/target/debug/kes" ;;
    esac
    cd "$work"
    start="target/debug/kes ${start#* -- }"
fi
export TMPDIR=$work

step "$start"
bash -c "exec $start" >"$work/server.log" 2>&1 &
server=$!
has_started() { [ -s "$work/kes-dev-apikey.txt" ]; }
has_exited() { ! kill -0 "$server" 2>/dev/null; }
has_started_or_exited() { has_started || has_exited; }
# The time includes the build.
retry 2400 has_started_or_exited
has_started || fail "the server did not start"

step "a data key, and its decryption"
output=$(paste_into "$shell" "$use")
echo "$output"
jq -es 'map(.plaintext | strings) | length == 2 and .[0] == .[1]' <<<"$output" >/dev/null || fail "the plaintexts differ"

step "Ctrl-C"
kill -INT "$server"
wait_for has_exited
wait "$server" || fail "the server has exited with $?"
server=''

if [ "$(uname)" = Linux ]; then
    step "the guide's page 'Try it'"
    page=$root/src/docs/guide/try.md
    first_commands=$(commands "$page" "Start a server")
    use=$(commands "$page" "Use a key" && commands "$page" "Give an application access" sh 1 &&
        commands "$page" "Give an application access" sh 2)
    denied=$(commands "$page" "Give an application access" sh 3)
    search=$(commands "$page" "See what has happened")
    # The shell still has the variables of the development server. The environment file must also work if it is pasted.
    export PATH=$PWD/target/debug:$PATH KES_API_KEY=outdated
    cd "$work"
    output=$(paste_into "$shell" "trap 'kill \$!; wait' EXIT; $first_commands >server.log 2>&1 & $use; $denied 2>&1 || true; $search")
    for expected in healthy '^hello$' '"ciphertext"' 'not authorized' '^my-app .* delete +my-app-key +denied'; do
        grep -Eq "$expected" <<<"$output" || fail "'$expected' is missing: $output"
    done
    [ "$(paste_into "$shell" "$(cat kes-cluster/admin.env); printenv KES_API_KEY")" = "$(cat kes-cluster/admin.apikey)" ]
fi
