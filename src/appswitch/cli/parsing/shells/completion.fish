# Completion of appswitch for fish. The command itself says what fits.
function __appswitch_complete
    set -l words (commandline -opc)
    set -l last (commandline -ct)
    set -l program (string replace -r '^~/' $HOME/ -- $words[1])
    set -l answer ($program completion --words -- $words[2..] "$last" 2>/dev/null)
    switch "$answer[1]"
        case files
            __fish_complete_path "$last"
        case programs
            __fish_complete_command
        case '*'
            string join \n -- $answer[2..]
    end
end
complete -c appswitch -f -a '(__appswitch_complete)'
