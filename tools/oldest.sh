#!/usr/bin/env bash
# Test the oldest library versions that pyproject.toml allows: put them ahead of the virtual environment named on the
# command line, run the tests of the code that uses them, and start a switch.
set -euo pipefail
cd "$(dirname "$0")/.."
bin=$PWD/$1/bin
libraries=$PWD/build/oldest

mapfile -t oldest < <("$bin/python" - <<'PINS'
import re
import tomllib

with open("pyproject.toml", "rb") as file:
    for text in tomllib.load(file)["project"]["dependencies"]:
        print(re.sub(r">=([\w.]+).*", r"==\1", text))
PINS
)
if [[ $(cat "$libraries/.installed" 2>/dev/null) != "${oldest[*]}" ]]; then
  rm -rf "$libraries"
  "$bin/python" -m pip install --quiet --disable-pip-version-check --target "$libraries" "${oldest[@]}"
  echo "${oldest[*]}" >"$libraries/.installed"
fi

export PYTHONPATH=$libraries
"$bin/python" -m pytest -q -k 'not Convergence and not model_check_fails' \
  tests/unit/table/test_table.py tests/unit/cluster/test_replica.py tests/unit/gossip/test_gossip_{seal,tags}.py \
  tests/unit/cluster/test_cluster_keys.py tests/unit/api/test_api_web.py

APPSWITCH_RUN_DIR=$(mktemp -d)/run
export APPSWITCH_RUN_DIR
"$bin/appswitch" up --node-interface lo
trap '"$bin/appswitch" down --force; rm -rf "$(dirname "$APPSWITCH_RUN_DIR")"' EXIT
"$bin/appswitch" run --name web -- getent hosts web
"$bin/appswitch" members
echo "It works with ${oldest[*]}"
