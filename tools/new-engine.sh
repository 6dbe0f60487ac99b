#!/usr/bin/env bash
# new-engine.sh FOLDER docker|buildx|podman|wireguard-go SUITE: unpack that software of a Debian suite below a folder,
# and print where its programs are.
#
# The suite `experimental` gives the newest of Debian's archive, and takes from sid what it lacks.  Nothing is installed.
# The packages come from the mirror that apt uses here, and the programs are linked to the suite's own libraries.
set -euo pipefail
engine=$2 suite=$3
case $engine in
  docker)
    packages=(docker.io docker-cli)
    programs=(docker dockerd docker-proxy containerd containerd-shim-runc-v2 ctr runc)
    ;;
  buildx) # with Docker's sources, for the specification of its API
    packages=(docker-buildx golang-github-docker-docker-dev)
    programs=(docker-buildx)
    ;;
  podman)
    packages=(podman aardvark-dns nftables crun runc)
    programs=(podman conmon netavark aardvark-dns nft crun runc)
    ;;
  wireguard-go)
    packages=(wireguard-go)
    programs=(wireguard-go)
    ;;
  *) echo "The engine must be docker, buildx, podman or wireguard-go, not $engine." >&2; exit 1 ;;
esac

download() {
  local mirror source sources=("$suite") variable=${engine//-/_}_DIR
  mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
  [[ -n $mirror ]] || { echo "apt knows no mirror of Debian: give ${variable^^}, a folder with $engine." >&2; exit 1; }
  [[ $suite != experimental ]] || sources+=(sid)
  for source in "${sources[@]}"; do
    echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror $source main"
  done >sources.list
  # With an empty list of installed packages, apt downloads every dependency.
  local options=(-qq -o "Dir::Etc::SourceList=$PWD/sources.list" -o Dir::Etc::SourceParts=- -o "Dir::State::Lists=$PWD/lists"
    -o "Dir::Cache=$PWD" -o Dir::State::status=/dev/null -o Debug::NoLocking=true -o APT::Sandbox::User="$(id -un)")
  mkdir -p lists/partial archives/partial
  apt-get "${options[@]}" update
  apt-get "${options[@]}" install --yes --download-only --no-install-recommends --target-release "$suite" "${packages[@]}"
}

# A wrapper that calls the suite's loader would not do, because these programs execute themselves again.
link_programs() {
  local name loader
  loader=$(find "$PWD/files/usr/lib" -name 'ld-linux*' -type f -print -quit)
  mkdir -p bin.new
  for name in "${programs[@]}"; do
    cp "$(find files/usr/{bin,sbin,lib,libexec} -name "$name" -type f -executable -print -quit)" "bin.new/$name"
    if patchelf --print-interpreter "bin.new/$name" &>/dev/null; then
      patchelf --set-interpreter "$loader" "bin.new/$name"
      patchelf --force-rpath --set-rpath "${loader%/*}" "bin.new/$name"
    fi
  done
  mv bin.new bin
}

mkdir -p "$1/$engine-$suite"
cd "$1/$engine-$suite"
if [[ ! -d bin ]]; then
  download >&2
  for package in archives/*.deb; do dpkg-deb -x "$package" files; done
  dpkg-deb --field archives/"${packages[0]}"_*.deb Version >package-version
  link_programs
  rm -r archives lists
fi
echo "$PWD/bin"
