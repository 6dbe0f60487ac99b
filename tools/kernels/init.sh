#!/bin/bash
# Process 1 of an emulated machine: set up the system, run /script in the checkout, print its status, power off.
[[ $$ -eq 1 ]] || exit 1
export PATH=/usr/sbin:/usr/bin:/sbin:/bin:/busybox LANG=C.UTF-8 HOME=/tmp SCENE_LIMIT=300
export PYTEST_ADDOPTS='-v --one-mode --tb=short --assert=plain -p no:cacheprovider'
mkdir -p /busybox /proc /sys /dev /run /tmp /var/tmp
/bin/busybox --install -s /busybox
mount -t proc proc /proc
mount -t sysfs sys /sys
mount -t cgroup2 cgroup /sys/fs/cgroup
mount -t devtmpfs dev /dev
mount -t tmpfs tmp /tmp
mkdir /dev/pts /dev/shm
mount -t devpts pts /dev/pts
ln -s /proc/self/fd /dev/fd
depmod
modprobe tun
chmod 666 /dev/net/tun
hostname emulated
ip link set lo up
printf '%s\n' root:x:0:0::/tmp:/bin/sh daemon:x:1:1::/usr/sbin:/usr/sbin/nologin >/etc/passwd
printf '%s\n' root:x:0: daemon:x:1: tty:x:5: >/etc/group
printf '%s\n' '127.0.0.1 localhost emulated' '::1 localhost' >/etc/hosts
echo 'nameserver 127.0.0.1' >/etc/resolv.conf
echo 'hosts: files dns' >/etc/nsswitch.conf
ln -s gcc /usr/bin/cc
ln -s /opt/python/bin/python3 /usr/bin/python
printf '%s\n' '#!/opt/python/bin/python3' 'from appswitch.__main__ import main' 'raise SystemExit(main())' >/usr/bin/appswitch
chmod 755 /usr/bin/appswitch
cd /checkout && bash -e /script </dev/null 2>&1 | cat
echo "exit status ${PIPESTATUS[0]}"
poweroff -f
