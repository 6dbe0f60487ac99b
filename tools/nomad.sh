#!/usr/bin/env bash
# Install conda-forge's Nomad into a folder, and print the directory of the executable.
set -euo pipefail
folder=$(realpath -m "$1")
if [[ ! -x $folder/bin/nomad ]]; then
  command -v micromamba >/dev/null ||
    { echo "micromamba is not found: install it, or give NOMAD_DIR, a folder with nomad." >&2; exit 1; }
  micromamba create --quiet --yes --prefix "$folder" --override-channels --channel conda-forge 'nomad=1.11' >&2
fi
echo "$folder/bin"
