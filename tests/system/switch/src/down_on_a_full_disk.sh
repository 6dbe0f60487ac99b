# Usage: APPSWITCH DIRECTORY, in a mount namespace of its own. Exits with 0 if `down` behaves.
set -eux
appswitch=$1 disk=$2
mount -t tmpfs -o size=32m,mode=755 disk "$disk"
export APPSWITCH_RUN_DIR=$disk/run
fill() { cat /dev/zero >"$disk/filler" || true; }

$appswitch up --workers 1
$appswitch run --name sleeper -- sleep 300 &
trap "kill $!; $appswitch down --abandon || true" EXIT
until $appswitch ps | grep -q sleeper; do sleep 0.1; done

fill
if said=$($appswitch down --force 2>&1); then exit 1; fi
echo "$said" | grep 'stays up.*free a few MiB.*--abandon'
$appswitch ps | grep sleeper

rm "$disk/filler"
$appswitch down --force
$appswitch up --workers 1
$appswitch ps | grep sleeper

# The standby's deleted files take space until it has exited.
while grep -qs "$disk/run.standby/table" /proc/[0-9]*/maps; do sleep 0.1; done
fill
$appswitch down --abandon 2>&1 | grep 'No switch can adopt it'
