function __kes_candidates
    env SHELL=bash COMP_LINE=(commandline -cp | string collect) (commandline -op)[1] 2>/dev/null | string match '?*'
    or __fish_complete_path (commandline -ct)
end
complete -c kes -f -a '(__kes_candidates)'
