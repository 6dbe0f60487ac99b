#!/bin/bash
# init.sh ROOT COMMAND...: process 1 of a bare system.  It stays, in order to reap the command's orphans.
set -e
[[ $$ -eq 1 ]]
trap 'exit 130' INT TERM
cd "$1"
shift
mount --rbind /dev dev
mount --rbind /sys sys
mount --types tmpfs shm dev/shm
mount --types proc proc proc
# After chroot(2), no process could create a user namespace.
pivot_root . media
/bin/umount --lazy /media
"$@" || exit
