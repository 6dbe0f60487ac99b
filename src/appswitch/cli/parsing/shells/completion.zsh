#compdef appswitch
# Completion of appswitch for zsh. The command itself says what fits.
_appswitch() {
  local -a answer entries
  answer=("${(@f)$(${~words[1]} completion --words -- "${(@Q)words[2,CURRENT-1]}" "$PREFIX" 2>/dev/null)}")
  case $answer[1] in
    files) compset -P '--[^=]#='; _files ;;
    programs) _command_names -e ;;
    *)
      entries=("${(@)answer[2,-1]//:/\\:}")
      entries=("${(@)entries/$'\t'/:}")
      _describe appswitch entries
      ;;
  esac
}
if [[ $funcstack[1] == _appswitch ]]; then _appswitch "$@"; else compdef _appswitch appswitch; fi
