# shellcheck shell=bash
# Commands for the steps of a setup. P is the project, whose file is P.yaml.
: "${P:=p}"

dc() { ./docker-compose --progress quiet -p "$P" -f "$P.yaml" "$@"; }

# x SERVICE[-REPLICA] COMMAND...
x() {
  local name=$P-$1
  [[ $1 == *-[0-9] ]] || name+=-1
  docker exec "$name" "${@:2}"
}

# Run a command until it succeeds, and print its last output.
soon() {
  local output end=$((SECONDS + 40))
  until output=$("$@" 2>&1) || ((SECONDS > end)); do sleep 0.2; done
  [[ -z $output ]] || echo "$output"
}

# prints PATTERN COMMAND...: print what matches in its output; fails if nothing does.
prints() { "${@:2}" | grep -Eo "$1"; }

address() { docker inspect -f '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' "$P-$1-1"; }

# port SERVICE: the host's end of its veth pair.
port() { ip -o link | awk -F'[:@ ]+' "\$1 == $(x "$1" cat /sys/class/net/eth0/iflink) {print \$2}"; }

# inside SERVICE COMMAND...: run a command of the host in its network namespace.
inside() { nsenter -n -t "$(docker inspect -f '{{.State.Pid}}' "$P-$1-1")" "${@:2}"; }

health() { docker inspect -f '{{.State.Health.Status}}' "$P-$1"; }

policy() { echo "$1" >policy.toml && appswitch policy apply policy.toml &>/dev/null; }

# restart_docker LIVE-RESTORE
restart_docker() {
  local pid
  pid=$(cat /run/docker.pid)
  kill "$pid"
  while kill -0 "$pid" 2>/dev/null; do sleep 0.1; done
  dockerd --live-restore="$1" &>>dockerd.log &
  soon docker ps >/dev/null
}

clean_up() {
  docker ps -aq | xargs -r docker rm -f
  docker network prune -f
}

kill_workers() {
  local pids='print(*(each["pid"] for each in json.load(sys.stdin)["processes"] if each["role"].startswith("worker")))'
  appswitch status -o json | python3 -c "import json, sys; $pids" | xargs kill -9
}

names() { appswitch container install docker --dir "$PWD/runtime" --wait 80 --names "$1" >/dev/null; }
