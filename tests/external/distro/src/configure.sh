# Turn a Debian system into the machine, and install AppSwitch. bash runs this in a chroot, where it is ten times faster.
set -euo pipefail

echo laptop >/etc/hostname
printf '%s\n' '127.0.0.1 localhost' '127.0.1.1 laptop' '::1 localhost ip6-localhost' >/etc/hosts
ln -sf ../run/systemd/resolve/stub-resolv.conf /etc/resolv.conf
echo '/dev/vda / ext4 defaults 0 0' >/etc/fstab
systemd-machine-id-setup

printf '%s\n' MODULES=list COMPRESS=gzip COMPRESSLEVEL=1 RESUME=none >/etc/initramfs-tools/conf.d/small
printf '%s\n' virtio_pci virtio_blk ext4 crc32c_generic >/etc/initramfs-tools/modules
update-initramfs -c -k "$(ls /usr/lib/modules)"

# The checks start the servers that they need. Nothing else may use the emulated processor.
systemctl enable systemd-networkd systemd-resolved
systemctl disable redis-server nginx named unbound unbound-resolvconf docker docker.socket containerd
systemctl mask serial-getty@ttyS0 getty.target timers.target ldconfig systemd-hwdb-update

# Most stock profiles are for programs that are not installed, and compiling them would slow the boot.
find /etc/apparmor.d -maxdepth 1 -type f | grep -vE '/(no-userns|runc|busybox|unix-chkpwd|usr\.sbin\..*)$' | xargs rm
# The profile no-userns stands in for "unconfined", so confined programs must accept from it what they accept from that.
echo 'signal (receive) peer=no-userns,' >>/etc/apparmor.d/abstractions/base

echo 'AuthorizedKeysFile /etc/ssh/test_keys' >/etc/ssh/sshd_config.d/test.conf
echo '%sudo ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/test
git config --system user.name reader
git config --system user.email reader@example.com
for user in ann bob; do
  useradd --create-home --shell /bin/bash --groups sudo --password '*' $user
done

dpkg --install /opt/packages/*.deb
/opt/python/bin/python3 -m compileall -q -x /test/ /opt/python/lib
runuser --login bob --command 'export PIP_NO_INDEX=1 PIP_FIND_LINKS=/opt/packages
  pipx install --python /opt/python/bin/python3 /opt/packages/appswitch-*.whl && pipx inject appswitch pytest'
