#!/usr/bin/env bash
# Create a Debian root file system in a folder, unless it exists.  Needs root.  Uses this host's apt mirror.
#
#   debian-root.sh FOLDER RELEASE                          a bare system, by debootstrap
#   debian-root.sh FOLDER RELEASE ARCHITECTURE PACKAGE...  these packages, only unpacked: that works for any processor
#   debian-root.sh FOLDER RELEASE --install PACKAGE...     a bare system with these packages installed
set -euo pipefail
PATH=$PATH:/usr/sbin:/sbin
folder=$1 release=$2
[[ $(cat "$folder.made" 2>/dev/null) != "${*:2}" || ! -d $folder ]] || exit 0
[[ $EUID -eq 0 ]] || { echo "Only root can make a Debian system in $folder." >&2; exit 1; }
find_mirror() { apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p; }
[[ -n $(find_mirror) ]] || apt-get -qq update >&2 || true # container images come without apt's lists
mirror=$(find_mirror)
if [[ -z $mirror ]]; then
  echo "Cannot make $folder, because apt knows no mirror of Debian. Add one to apt's sources." >&2
  exit 1
fi
if [[ $# -eq 2 ]]; then
  command=(debootstrap --variant=minbase)
  # debootstrap does not read apt's settings.
  eval "$(apt-config shell proxy "Acquire::${mirror%%:*}::Proxy")"
  [[ ${proxy:-} != *://* ]] || export "${mirror%%:*}_proxy=$proxy"
elif [[ $3 == --install ]]; then
  command=(mmdebstrap --variant=minbase --dpkgopt=force-unsafe-io --include="${*:4}")
else
  command=(mmdebstrap --variant=extract --skip=check/qemu --architectures="$3" --include="${*:4}")
fi
echo "Making $folder" >&2
rm -rf --one-file-system "$folder" "$folder.made"
mkdir -p "$folder"
# The mount namespace removes the tools' mounts, even if the tools crash.
unshare --mount "${command[@]}" "$release" "$folder" "$mirror" >"$folder.log" 2>&1 || { tail "$folder.log" >&2; exit 1; }
echo "${*:2}" >"$folder.made"
