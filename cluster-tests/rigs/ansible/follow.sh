# shellcheck shell=bash disable=SC2154 # hosts.sh sets the variables
# Functions that run the manual's blocks with the hosts of hosts.sh. The nodes are hosts 1 to 3, the backup machine is host 6, and
# MinIO has hosts 21 to 24. The package is unpacked in `unpacked`.

# Prints the numbered blocks of a section, or all of them, and records them in the file `followed`.
blocks() { # PAGE TITLE LANGUAGE [NUMBER]...
    local number numbers=("${@:4}")
    for number in "${numbers[@]:-0}"; do commands "$root/src/docs/$1" "$2" "$3" "$number"; done | tee -a followed
}

# Runs shell blocks with the hosts and paths of this test, and leaves their output in last.log. These variables are optional:
# `edit` is a sed script for the blocks, `input` is what the reader types, and `host` is the number of the host that runs them.
# The file stored.key stands for the reader's password manager.
follow() { # PAGE TITLE [NUMBER]...
    local script
    mkdir -p mnt/backup
    script=$(blocks "$1" "$2" sh "${@:3}")
    script=$(sed -E "${edit:-}
        s,node([0-9])\.example\.org,10.77.0.1\1,g; s,minio([0-9])\.example\.org,10.77.0.12\1,g; s,backup\.example\.org,10.77.0.16,
        s,/mnt/,mnt/,g; s,/usr/share/,unpacked&,
        s,^cat kes-cluster/recovery.key,& >$work/stored.key,; s,recovery-key (confirm|-),& <$work/stored.key,
        s,keswick\.deb,${package:-new.deb},; s,keswick-former\.deb,old.deb,; s,^ansible-playbook,& -e kes_pause=0," <<<"$script")
    [ -z "${host:-}" ] || script="ssh -F $work/ssh.conf 10.77.0.1$host bash -e <<'END'"$'\n'"$script"$'\nEND'
    RSYNC_RSH="ssh -F $work/ssh.conf" paste_into bash "$script" < <(printf %s "${input:-}") 2>&1 | tee -a all.log >last.log
}
follows() { follow "$@" || fail "$*: $(tail -n 20 last.log | cut -c 1-700)"; }

# shellcheck source=/dev/null
as_admin() { . kes-cluster/admin.env; }

# Gives the directory a recovery key, or another one.
new_recovery_key() { kes recovery-key new >/dev/null && cp kes-cluster/recovery.key stored.key && kes recovery-key confirm <stored.key; }

# Runs a playbook of the package. All output is also kept, for the search for secrets.
play() { # NAME ARGUMENT...
    ansible-playbook -i "${directory:-kes-cluster}/inventory.yml" "unpacked/usr/share/keswick/ansible/$1.yml" -vvv --diff \
        -e kes_pause=0 "${@:2}" </dev/null 2>&1 | tee -a all.log >last.log
}
last_lines() { grep -E '^(fatal|\[ERROR|[^ ]+ +: ok=)|"(msg|stderr)": "[^"]' last.log | grep -v 'All items\|end_host' | tail -n 24 | cut -c 1-700; }
succeeds() { play "$@" || fail "$*: $(last_lines)"; }
stops_with() { # PATTERN NAME ARGUMENT...
    ! play "${@:2}" && grep -Eq -- "$1" last.log || fail "${*:2} has not stopped with '$1': $(last_lines)"
}
