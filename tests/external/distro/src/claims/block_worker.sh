# Block the only worker of a new switch, and print whether another of its programs is "served" or still "waiting".
programs=$(dirname "$0")
folder=$(mktemp --directory)
cd "$folder"
export APPSWITCH_RUN_DIR=$folder/run
trap '{ jobs -pr | xargs -r kill; wait; appswitch down --force; rm -rf "$folder"; } &>/dev/null' EXIT

await() {
  timeout "$1" sh -c "until $2; do sleep 0.5; done"
}

appswitch up --workers 1
appswitch run python3 -S "$programs/attempt.py" "pause('other')" "connect('127.0.0.1', 80)" >other.log &
await 60 'test -e other.reached'
appswitch run "$programs/stall" read 127.0.0.1 80 <<<'' >stall.log &
await 60 'grep -q stalled stall.log'
touch other.resume
if await 15 'grep -q ECONNREFUSED other.log'; then
  appswitch ps -o json | grep 'reading its memory blocks'
  echo served
else
  echo waiting
fi
