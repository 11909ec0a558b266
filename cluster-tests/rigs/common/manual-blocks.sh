# shellcheck shell=bash
# Prints the code blocks in a section of the manual: by default all shell commands, otherwise the blocks in LANGUAGE, or
# only the one with that NUMBER. Ends the whole script if there is no such block, or it is empty, because most callers
# are command substitutions, whose failure Bash ignores.
commands() { # PAGE TITLE [LANGUAGE [NUMBER]]
    awk -v title="$2" -v start="\`\`\`${3:-sh}" -v wanted="${4:-0}" '
        /^ *```/ {
            in_block = !in_block
            code = in_block && here && $1 == start && (++count == wanted || !wanted)
            indent = index($0, "`")
            next
        }
        /^###? / && !in_block { sub(/^#+ /, ""); here = $0 == title }
        code { print substr($0, indent); found += NF }
        END { if (!found) { print FILENAME ": no such block in the section " title >"/dev/stderr"; exit 1 } }' "$1" && return
    [ "$BASHPID" = $$ ] || kill $$
    exit 1
}

# Runs commands as if they were pasted into SHELL, which is sh, bash or zsh. Stops at the first failure. zsh is interactive,
# because it then has other rules, and reads the whole text before it runs a command.
paste_into() { # SHELL COMMANDS
    case $1 in
    sh) sh -eu -c "$2" ;;
    bash) bash -euo pipefail -c "$2" ;;
    zsh) printf '{\n%s\n} </dev/null; exit\nexit 1\n' "$2" | PS1='' PS2='' zsh -f -i -e +m +Z +o prompt_sp +o prompt_cr ;;
    esac
}
