# shellcheck shell=bash
# Prints the code blocks in a section of the manual, by default the shell commands.
commands() { # PAGE TITLE [LANGUAGE]
    awk -v title="$2" -v start="\`\`\`${3:-sh}" \
        '/^###? /{sub(/^#+ /, ""); here = $0 == title} /^```/{code = here && $0 == start; next} code' "$1"
}
