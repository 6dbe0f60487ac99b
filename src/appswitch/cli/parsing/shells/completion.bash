# Completion of appswitch for bash. The command itself says what fits.
_appswitch() {
  local line=${COMP_LINE:0:COMP_POINT} words answer entry last
  # bash splits COMP_WORDS at = and : too, and replaces only the last part, $2.
  read -ra words <<<"$line"
  [[ $line != *[[:space:]] ]] || words+=('')
  last=${words[-1]}
  mapfile -t answer < <("${words[0]/#\~\//$HOME/}" completion --words -- "${words[@]:1}" 2>/dev/null)
  COMPREPLY=()
  case ${answer[0]-} in
    files) compopt -o default ;;
    programs) mapfile -t COMPREPLY < <(compgen -c -- "$2") ;;
    *)
      for entry in "${answer[@]:1}"; do
        entry=${entry%%$'\t'*}
        printf -v entry %q "${entry:${#last}-${#2}}"
        COMPREPLY+=("$entry")
      done
      ;;
  esac
}
complete -F _appswitch appswitch
