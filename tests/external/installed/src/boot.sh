#!/usr/bin/env bash
# Process 1 of new namespaces: make ROOT the root, and become INIT.  What is written there is gone at the end, unless
# HOW is "keep", or a folder that stores the changes for the next boot.
# The machine's devices, clock, modules and settings stay out of reach.
# Usage: boot.sh ROOT EMPTY-FOLDER HOW PACKAGES-FOLDER INIT...
set -euo pipefail
[[ $$ -eq 1 ]]
mount -t tmpfs tmpfs "$2"
cd "$2"
mkdir lower root
mount --bind "$1" lower
if [[ $3 == keep ]]; then
  mount --bind lower root
else
  changes=$3
  [[ $3 != discard ]] || changes=.
  mkdir -p "$changes"/{upper,work}
  mount -t overlay -o "lowerdir=lower,upperdir=$changes/upper,workdir=$changes/work" overlay root
fi
cd root
for folder in dev run mnt; do mount -t tmpfs -o mode=755 tmpfs $folder; done
cp "$4"/* mnt
mkdir dev/{net,pts,shm}
for device in null zero full random urandom tty; do cp -a /dev/$device dev; done
mknod -m 666 dev/net/tun c 10 200
mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
ln -s pts/ptmx /proc/self/fd dev
mount -t proc proc proc
mount --bind proc/sys/net proc/sys/net
mount --rbind proc/sys proc/sys
mount -o remount,bind,ro proc/sys
mount -t sysfs -o ro sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
ip link set lo up
pivot_root . media
hash -r
umount --lazy /media
mount --make-rshared /
echo booted
exec setpriv --bounding-set=-sys_boot,-sys_time,-sys_module,-sys_rawio,-audit_control,-audit_read,-syslog \
  env container=other "${@:5}"
