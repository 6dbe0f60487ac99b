#!/bin/bash
# write-disk.sh FOLDER: write the disk, kernel, initramfs and SSH key of the machine there. Run it in a mount namespace.
#
# FOLDER/root is a Debian system, which stays unchanged. FOLDER/packages has the deb and the wheels, and FOLDER/python their interpreter.
set -euo pipefail
PATH=$PATH:/usr/sbin:/sbin
sources=$(dirname "$(realpath "$0")")
cd "$1"
rm -f disk key key.pub
mkdir -p scratch
mount -t tmpfs tmpfs scratch
mkdir scratch/{upper,work,system}
system=scratch/system
mount -t overlay -o lowerdir=root,upperdir=scratch/upper,workdir=scratch/work overlay $system

tar -C "$sources/../files" -c --owner=0 --group=0 --mode=u=rwX,go=rX . | tar -C $system -x
cp -r --no-preserve=mode packages $system/opt
cp -a python $system/opt
ssh-keygen -q -t ed25519 -N '' -C '' -f key
cp key.pub $system/etc/ssh/test_keys

mount -t proc proc $system/proc
env -i PATH=/usr/sbin:/usr/bin HOME=/root LANG=C.UTF-8 chroot $system bash -c "$(<"$sources/configure.sh")"
umount $system/proc

mv $system/boot/vmlinuz-* kernel
mv $system/boot/initrd.img-* initramfs
mke2fs -q -t ext4 -d $system disk 4G
