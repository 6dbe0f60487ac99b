#!/usr/bin/env bash
# Install conda-forge's Docker Compose into a folder, and print the directory of the executable.
set -euo pipefail
folder=$(realpath -m "$1")
if [[ ! -x $folder/bin/docker-compose ]]; then
  command -v micromamba >/dev/null ||
    { echo "micromamba is not found: install it, or give COMPOSE_DIR, a folder with docker-compose." >&2; exit 1; }
  micromamba create --quiet --yes --prefix "$folder" --override-channels --channel conda-forge 'docker-compose=5' >&2
fi
echo "$folder/bin"
