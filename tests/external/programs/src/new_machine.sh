#!/bin/sh
# Turns new namespaces into a machine with AppSwitch's package, the user `reader` and the guide's application.
# Arguments: the hostname, the user's ID, the command appswitch, and the text of app.toml. It lasts until stdin closes.
set -e
server=$(cat "$(dirname "$0")/shop_server.py")
echo "$1" >/proc/sys/kernel/hostname
mount -t tmpfs -o mode=755 tmpfs /run
mount -t tmpfs -o mode=755 tmpfs /var/lib
mkdir /run/upper /run/work /run/bin
mount -t overlay -o lowerdir=/etc,upperdir=/run/upper,workdir=/run/work overlay /etc
rm -rf /etc/appswitch /etc/resolv.conf
echo 'nameserver 127.0.0.1' >/etc/resolv.conf

sed -i "/^appswitch:/d; /^[^:]*:[^:]*:$2:/d" /etc/group /etc/passwd
rm -f /etc/gshadow /etc/shadow
printf 'appswitch:x:61230:\nreader:x:%s:\n' "$2" >>/etc/group
echo "reader:x:$2:$2::/run/home:/bin/sh" >>/etc/passwd
install -d -m 700 -o "$2" -g "$2" /run/user /run/home /run/home/shop

ln -s "$3" /run/bin/appswitch
printf '#!/bin/sh\nexec python3 api.py\n' >/run/bin/npm
chmod 755 /run/bin /run/bin/npm
printf '%s\n' "$server" >/run/home/shop/api.py
printf '%s' "$4" >/run/home/shop/app.toml
chown -R "$2:$2" /run/home

echo ready
read -r _ || true
