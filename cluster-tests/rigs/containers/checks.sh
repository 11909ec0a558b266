# Functions for the checks of Compose and Kubernetes. Source it in the root of the project.
# shellcheck source=cluster-tests/rigs/common/manual-blocks.sh
. cluster-tests/rigs/common/manual-blocks.sh
. cluster-tests/rigs/common/checks.sh

set -E
# Report only failures of the script itself. A failure in a subshell matters only if it makes the script fail.
trap '[ "$BASH_SUBSHELL" != 0 ] || echo "FAILED: ${BASH_SOURCE[0]}:$LINENO: $BASH_COMMAND" >&2' ERR

# Succeeds if a command fails with output that matches the regular expression PATTERN.
fails_with() { # PATTERN COMMAND...
    local output
    ! output=$("${@:2}" 2>&1) && grep -qE "$1" <<<"$output" && return
    printf '%s\nexpected a failure with "%s" of: %s\n' "$output" "$1" "${*:2}" >&2
    return 1
}

# Creates the key `first`, and a data key for `has_first_key`.
create_first_key() {
    kes key create first
    data_key=$(kes key dek first)
}

has_first_key() {
    local decrypted
    decrypted=$(kes key decrypt first "$(jq -r .ciphertext <<<"$data_key")") &&
        [ "$(jq -r .plaintext <<<"$decrypted")" = "$(jq -r .plaintext <<<"$data_key")" ]
}

is_healthy() { kes cluster status | grep '^● healthy'; }
