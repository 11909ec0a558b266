# shellcheck shell=bash
_kes() {
    mapfile -t COMPREPLY < <(env SHELL=bash "COMP_LINE=${COMP_LINE:0:COMP_POINT}" "$1" 2>/dev/null)
}
complete -o default -F _kes kes
