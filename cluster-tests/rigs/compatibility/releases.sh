# shellcheck disable=SC2034 # The caller uses the variables.
# Looks up the releases that CI checks. Source it.
release_table=$(realpath "$(dirname "${BASH_SOURCE[0]}")/../../..")/"cluster-tests/rigs/compatibility/releases/README.md"
released_data=${release_table%/*}

# Prints the commit of a release. Fails if the table lacks the version.
commit_of_release() { # VERSION
    grep -oP "^\| \Q$1\E \| \K[0-9a-f]+(?= \|)" "$release_table" || { echo "$release_table lacks the release $1" >&2 && return 1; }
}

# The only release whose program runs in tests. Its commit also names the folder of that program.
previous_version=$(basename -a "$released_data"/*/ | sort --version-sort | tail -n 1)
previous_commit=$(commit_of_release "$previous_version")
