#!/usr/bin/env bash
# Make the virtual environment named on the command line (or repair it) and install the project into it, editable.
# With an extra of pyproject.toml after its name, such as "dev" or "docs": only add the tools of that extra.
# With --made-with PYTHON before its name: exit with 0 only if it was created with that interpreter.
# With --missing before its name: only print the Debian packages that making it would install.
#
# The interpreter is the version in .python-version, or else any later one.  One that every user may execute is
# preferred to both, because programs of ordinary users run under it too and an interpreter in somebody's private home
# could not be started by them.  If there is none, uv installs it.  PYTHON=… overrides.
set -euo pipefail
umask 022
here=$(dirname "$0")

say() { printf '%s\n' "$*" >&2; }

# new_enough PYTHON: 3.15 or later.
new_enough() { "$1" -c 'import sys; sys.exit(sys.version_info < (3, 15))' 2>/dev/null; }

# for_everybody PYTHON: its executable and its library can be reached by every user.
for_everybody() {
  "$1" - 2>/dev/null <<'CHECK'
import os, pathlib, sys
for name in (sys.executable, os.__file__):
    path = pathlib.Path(os.path.realpath(name))
    open_to_all = all(parent.stat().st_mode & 0o001 for parent in path.parents)
    if not (open_to_all and path.stat().st_mode & 0o004):
        sys.exit(1)
CHECK
}

# made_with PYTHON: the virtual environment was created with this interpreter, under any name.
made_with() {
  local which='import sys; print(sys.base_prefix, *sys.version_info[:3])'
  [[ $("$1" -c "$which" 2>/dev/null) == $("$venv/bin/python" -c "$which" 2>/dev/null) ]]
}

# executable TEXT: the interpreter that TEXT means: a path (also ~/…), its folder, a version, or a command with arguments.
executable() {
  local text=${1/#\~\//${HOME:-}/} words
  [[ ! $text =~ ^3\.[0-9]+$ ]] || text=python$text
  [[ ! -x $text/bin/python3 ]] || text=$text/bin/python3
  if command -v "$text" >/dev/null; then
    echo "$text"
  else
    read -ra words <<<"$text"
    "${words[@]}" -c 'import sys; print(sys.executable)' 2>/dev/null || echo "$text"
  fi
}

if [[ $1 == --made-with ]]; then
  venv=$3
  made_with "$(executable "$2")"
  exit
fi
only_list= version=$(tr -d '[:space:]' <"$here/../.python-version")
[[ $1 != --missing ]] || { only_list=yes; shift; }
venv=$1 extra=${2:-}
[[ -z ${PYTHON:-} ]] || PYTHON=$(executable "$PYTHON")

# choose: print the interpreter for a new virtual environment, or say why there is none.
choose() {
  local candidate private=
  if [[ -n ${PYTHON:-} ]]; then
    command -v "$PYTHON" >/dev/null || { say "PYTHON=$PYTHON is not found."; return 1; }
    new_enough "$PYTHON" || { say "PYTHON=$PYTHON is not Python 3.15 or later."; return 1; }
    echo "$PYTHON"
    return
  fi
  while read -r candidate; do
    [[ -x $candidate ]] && new_enough "$candidate" || continue
    if for_everybody "$candidate"; then
      echo "$candidate"
      return
    fi
    private=${private:-$candidate}
  done < <(type -aP "python$version" || true
           printf '%s\n' /usr/bin/python3 /usr/local/bin/python3 /usr/{,local/}bin/python3.{15..19}
           type -aP python3 python3.{15..19} || true)
  if [[ -n $private ]]; then
    echo "$private"
  elif command -v uv >/dev/null; then
    uv python install --no-bin "$version" >&2 && uv python find --system --no-project "$version"
  else
    say "AppSwitch needs Python $version: install uv (https://docs.astral.sh/uv/), with which make gets it, or name yours with PYTHON=/path/to/python$version."
    return 1
  fi
}

# is_usable: the virtual environment works, and has the requested interpreter.
is_usable() {
  "$venv/bin/python" -c 'import pip, sys; sys.exit(sys.version_info < (3, 15))' 2>/dev/null &&
    { [[ -z ${PYTHON:-} ]] || made_with "$PYTHON"; }
}

# venv_package PYTHON: print the package in which Debian keeps this interpreter's ensurepip, if that is missing.
venv_package() { "$1" -c 'import ensurepip, venv' 2>/dev/null || echo "$(basename "$1")-venv"; }

if [[ -n $only_list ]]; then
  if ! is_usable; then
    python=$(choose)
    venv_package "$python"
  fi
  exit 0
fi

if ! is_usable; then
  python=$(choose)
  [[ -n ${PYTHON:-} ]] || for_everybody "$python" || say "Using $python, which other users of this machine cannot run."
  rm -rf "$venv"
  package=$(venv_package "$python")
  if [[ -n $package ]]; then
    "$here/debian-packages.sh" --required "$package" >/dev/null
    [[ -z $(venv_package "$python") ]] ||
      { say "$python cannot make virtual environments: install $package, then try again."; exit 1; }
  fi
  say "Making $venv with $python"
  # A shim or link, such as pyenv's, can lead through a private home to an interpreter that everybody may run.
  "$(realpath "$("$python" -c 'import sys; print(sys.executable)')")" -m venv "$venv"
fi
if [[ -z $extra ]]; then
  say "Installing AppSwitch into $venv"
  requirements=(--editable .)
else
  # Name the extra's packages themselves, because pip would compile the project again for ".[$extra]".
  say "Installing the $extra tools into $venv"
  list='import sys, tomllib; print(*tomllib.load(sys.stdin.buffer)["project"]["optional-dependencies"][sys.argv[1]], sep="\n")'
  readarray -t requirements < <("$venv/bin/python" -c "$list" "$extra" <pyproject.toml)
fi
install() {
  "$venv/bin/python" -m pip install --disable-pip-version-check --retries 10 --timeout 60 "${requirements[@]}" "$@" |
    sed -unE 's/^Collecting ([[:alnum:]_.-]+).*/  fetching \1/p; s/^(Building|Installing) .*collected.*/  \l\1/p' >&2
}
if [[ ! -e requirements-dev.txt ]]; then
  install
elif ! install --constraint requirements-dev.txt; then
  # A pinned version was withdrawn, or has no release for this Python or processor.
  say 'Not all versions in requirements-dev.txt can be had here: see above. Trying others that pyproject.toml allows.'
  install || { say 'These neither: see above. Check the network, or name another Python with PYTHON=/path/to/python3.'; exit 1; }
  say 'It is installed, with other versions. To write down those that can be had here: make lock'
fi
# Python would run this file at each start; the library is found without it.
rm -f "$venv"/lib/python3*/site-packages/[Xx][Ss]tatic*-nspkg.pth
