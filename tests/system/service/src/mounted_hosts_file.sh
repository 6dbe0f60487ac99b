# mounted_hosts_file.sh APPSWITCH FOLDER SECONDS: adds a line to a bind-mounted /etc/hosts while a program runs.
# It prints the program's answer for the new name. Run it in new network, mount and pid namespaces.
set -e
appswitch=$1
cd "$2"
mount -t tmpfs -o mode=755 tmpfs /run
export APPSWITCH_RUN_DIR=/run/switch XDG_STATE_HOME=/run/state
ip link set lo up
echo '127.0.0.1 localhost' >hosts
mount --bind hosts /etc/hosts
mkfifo started
timeout "$3" "$appswitch" run -- sh -c 'echo >started; until getent -s files hosts fresh.test; do sleep 0.1; done' &
read -r _ <started
echo '192.0.2.77 fresh.test' >>/etc/hosts
wait $!
