# Looks up the releases that CI checks. Source it.
release_table=$(realpath "$(dirname "${BASH_SOURCE[0]}")/../../..")/"cluster-tests/rigs/compatibility/releases/README.md"
released_data=${release_table%/*}

# Prints the versions of all releases, the oldest first.
released_versions() { basename -a "$released_data"/*/ | sort --version-sort; }

# Prints the commit of a release, which also names the folder of its program. Fails if the table lacks the version.
commit_of_release() { # VERSION
    grep -oP "^\| \Q$1\E \| \K[0-9a-f]+(?= \|)" "$release_table" || { echo "$release_table lacks the release $1" >&2 && return 1; }
}
