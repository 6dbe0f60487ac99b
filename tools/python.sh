#!/usr/bin/env bash
# Print the path of an interpreter.  If python3.N does not run here, install conda-forge's into a folder.
# conda-python3.N always means conda-forge's.
#
#   python.sh INTERPRETER FOLDER
set -euo pipefail
python=${1#conda-}
folder=$(realpath -m "$2")/$python
if [[ $1 != conda-* ]] && "$python" -c 'import sys; print(sys.executable)' 2>/dev/null; then
  exit
fi
[[ $python =~ ^python3\.[0-9]+t?$ ]] || { echo "$python does not run: give PYTHONS paths, or names such as python3.13." >&2; exit 1; }
if [[ ! -x $folder/bin/$python ]]; then
  command -v micromamba >/dev/null || {
    echo "$python is not found: put it on the path, or micromamba (https://mamba.readthedocs.io), which then installs it." >&2
    exit 1
  }
  echo "Installing $python from conda-forge into $folder" >&2
  package=python=${python#python}
  [[ $python != *t ]] || package=python-freethreading=${python//[a-z]/}
  micromamba create --quiet --yes --prefix "$folder" --override-channels --channel conda-forge "$package" >&2
fi
echo "$folder/bin/$python"
