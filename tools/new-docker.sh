#!/usr/bin/env bash
# new-docker.sh FOLDER [SUITE]: unpack the Docker of Debian 13, or of another suite such as sid, into a folder, and print
# where its programs are.  Nothing is installed; the packages come from the mirror that apt uses here.
set -euo pipefail
mkdir -p "$1"/{lists/partial,bin}
cd "$1"
if [[ ! -x bin/dockerd ]]; then
  mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
  [[ -n $mirror ]] || { echo "apt knows no mirror of Debian: give DOCKER_DIR, a folder with docker and dockerd." >&2; exit 1; }
  echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror ${2:-trixie} main" >sources.list
  options=(-qq -o "Dir::Etc::SourceList=$PWD/sources.list" -o Dir::Etc::SourceParts=- -o "Dir::State::Lists=$PWD/lists" -o "Dir::Cache=$PWD")
  apt-get "${options[@]}" update >&2
  apt-get "${options[@]}" download docker.io docker-cli >&2
  for package in *.deb; do dpkg-deb -x "$package" files; done
  cp files/usr/*bin/{docker,docker-proxy,dockerd} bin/
fi
echo "$PWD/bin"
