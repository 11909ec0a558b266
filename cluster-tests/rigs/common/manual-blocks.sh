# shellcheck shell=bash
# Prints the code blocks in a section of the manual: by default all shell commands, otherwise the blocks in LANGUAGE, or
# only the one with that NUMBER. Fails if there is no such block.
commands() { # PAGE TITLE [LANGUAGE [NUMBER]]
    awk -v title="$2" -v start="\`\`\`${3:-sh}" -v wanted="${4:-0}" '
        /^ *```/ {
            in_block = !in_block
            code = in_block && here && $1 == start && (++count == wanted || !wanted)
            indent = index($0, "`")
            next
        }
        /^###? / && !in_block { sub(/^#+ /, ""); here = $0 == title }
        code { print substr($0, indent); found = 1 }
        END { if (!found) { print FILENAME ": no such block in the section " title >"/dev/stderr"; exit 1 } }' "$1"
}
