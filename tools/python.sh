#!/usr/bin/env bash
# Install conda-forge's newest build of the Python in .python-version into a new folder, for use on another system.
#
#   python.sh FOLDER PREFIX [PROCESSOR]
#
# PREFIX is the folder's path on that system.  conda writes it into the files, as the place of OpenSSL's settings for example.
set -euo pipefail
command -v micromamba >/dev/null || {
  echo "Python is installed from conda-forge, which needs micromamba: put it on the path (https://mamba.readthedocs.io), then try again." >&2
  exit 1
}
version=$(tr -d '[:space:]' <"$(dirname "$0")/../.python-version") processor=${3:-$(uname -m)}
micromamba create --quiet --yes --no-pyc --always-copy --prefix "$(realpath -m "$1")" --relocate-prefix "$2" \
  --platform "linux-${processor/x86_64/64}" --override-channels --channel conda-forge "python=$version.*=*_cp${version/./}" >&2
chmod -R go-w "$1"
