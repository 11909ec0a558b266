#compdef kes
_kes() {
    local -a found
    found=(${(f)"$(env SHELL=zsh "COMP_LINE=${words[1,CURRENT-1]} $PREFIX" "${words[1]}" 2>/dev/null)"})
    if (( $#found )); then compadd -a found; else _files; fi
}
if [ "$funcstack[1]" = _kes ]; then _kes "$@"; else compdef _kes kes; fi
