#!/usr/bin/env bash
# Make a Debian system in a folder, unless it is there (as root).  The packages come from the mirror that apt uses here.
#
#   debian-root.sh FOLDER RELEASE                          a bare system, by debootstrap
#   debian-root.sh FOLDER RELEASE ARCHITECTURE PACKAGE...  these packages, only unpacked: that works for any processor
set -euo pipefail
PATH=$PATH:/usr/sbin:/sbin
folder=$1 release=$2
[[ $(cat "$folder.made" 2>/dev/null) != "${*:2}" || ! -d $folder ]] || exit 0
[[ $EUID -eq 0 ]] || { echo "Only root can make a Debian system in $folder." >&2; exit 1; }
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
mirror=${mirror:-http://deb.debian.org/debian}
if [[ $# -eq 2 ]]; then
  command=(debootstrap --variant=minbase)
else
  command=(mmdebstrap --variant=extract --skip=check/qemu --architectures="$3" --include="${*:4}")
fi
echo "Making $folder" >&2
rm -rf --one-file-system "$folder" "$folder.made"
mkdir -p "$folder"
# What the tools mount goes with the namespace, however they end.
unshare --mount "${command[@]}" "$release" "$folder" "$mirror" >"$folder.log" 2>&1 || { tail "$folder.log" >&2; exit 1; }
echo "${*:2}" >"$folder.made"
