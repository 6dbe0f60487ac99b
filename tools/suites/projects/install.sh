#!/usr/bin/env bash
# install.sh SUITE FOLDER PYTHON: put the tests of libuv, node or twisted into an empty folder.  Nothing is installed
# elsewhere; source packages come from the mirror that apt uses here.
set -euo pipefail
cd "$2"

# unpack_source PACKAGE RELEASE [PATTERN]...: unpack the upstream archive of a Debian source package.
unpack_source() {
  local mirror options
  mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
  [[ -n $mirror ]] || { echo "apt knows no mirror of Debian: run apt-get update." >&2; exit 1; }
  mkdir -p apt/lists/partial
  echo "deb-src [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror $2 main" >apt/sources.list
  options=(-qq -o "Dir::Etc::SourceList=$PWD/apt/sources.list" -o Dir::Etc::SourceParts=-
    -o "Dir::State::Lists=$PWD/apt/lists" -o "Dir::Cache=$PWD/apt")
  (cd apt && apt-get "${options[@]}" update && apt-get "${options[@]}" source --download-only --tar-only "$1")
  tar -xf apt/"$1"_*.orig.tar.* --no-same-owner --strip-components=1 --wildcards "${@:3}"
  basename apt/"$1"_*.orig.tar.* | grep -oP '_\K\d+(\.\d+)*' >version
  rm -r apt
}

case $1 in
  libuv)
    unpack_source libuv1 trixie
    sed -i 's|/tmp/uv-test-sock|uv-test-sock|' test/task.h  # Lanes run at once, so they must not share these paths.
    cmake -B build -DBUILD_TESTING=ON >/dev/null
    cmake --build build --target uv_run_tests_a --parallel "$(nproc)" >/dev/null
    UV_RUN_AS_ROOT=1 build/uv_run_tests_a --list | cut -d ' ' -f 1 >names
    ;;
  node)
    # The tests must fit their Node, so both are Debian's. Debian 12 has Node 18, and Debian 13 has Node 20.
    if [[ $(/usr/bin/node --version) == v18.* ]]; then release=bookworm; else release=trixie; fi
    unpack_source nodejs $release '*/test/'{common,fixtures,{parallel,sequential}/test-{net,http}-'*'}
    (cd test && printf '%s\n' {parallel,sequential}/*.js) >names
    ;;
  twisted)
    echo 24.11.0 >version
    "$3" -m venv --without-pip .
    "$3" -m pip --python bin/python install --quiet --disable-pip-version-check "twisted==$(<version)" pyhamcrest
    bin/python -m twisted.trial --dry-run --reporter=bwverbose twisted.test.test_{tcp,udp} \
      twisted.internet.test.test_{tcp,udp,socket,fdset} | grep -oP '^twisted\S+' >names
    ;;
esac
