"""Seeded sequences of Docker commands, and the form in which their results are compared.

A sequence knows nothing of the engine's state. It draws from few names, so that commands both succeed and fail. No name
could be the beginning of an ID. Servers never exit by themselves, and jobs run only attached, so no result races.
"""

import json
import random
import re
from collections.abc import Sequence
from typing import Any

from external.containers.desk import WITH_VOLUME
from external.containers.images import BOX

COMPOSE_FILE = f"""
services:
  site:
    image: {WITH_VOLUME}
    stop_signal: SIGKILL
    volumes: ["files:/files"]
    ports: ["127.0.0.1:7999:80"]
volumes: {{files: {{}}}}
"""
_DOCKERFILE = f"FROM {BOX}\nARG MARK\nENV MARK=$MARK\n"
FILES = {"docker-compose.yml": COMPOSE_FILE, "note": "a note\n", "Dockerfile": _DOCKERFILE}
#: Matches all tags that a sequence makes.
TAGS = "localhost/my-*"

#: The values of each placeholder. Each occurrence is drawn anew, unless it is `{same}`, which repeats the first.
_CHOICES = {
    "server": ["web", "store", "web.2"],
    "job": ["job", "task"],
    "container": ["{server}", "{server}", "{server}", "{job}", "{job}", "missing", "library/redis", "web/peer"],
    "volume": ["data", "logs", "data", "logs", "spare"],
    "network": ["front", "back", "front", "back", "unused"],
    "any": ["{container}", "{volume}", "{network}", "bridge", BOX],
    "image": [BOX, WITH_VOLUME],
    "tag": ["localhost/my-app:1", "localhost/my-app:1", "localhost/my-app", "localhost/my-tool:1"],
    "label": ["", "--label keep", "--label tier=one", "--label tier=two --label keep"],
    "mount": [
        "",
        "-v {volume}:/data",
        "-v {volume}:/more:ro",
        "-v /more",
        "--mount src={volume},dst=/more",
        "--tmpfs /data",
        "--volumes-from {container}",
        "-v $PWD/note:/note:ro",
    ],
    "joining": ["", "", "--network {network}", "--network {network} --network-alias other", "--network none"],
    "publishing": ["", "", "-p 127.0.0.1:{number}:80", "--expose 81"],
    "selection": ["label=keep", "label=tier=one", "label=com.docker.compose.project=shop"],
    "pruning": ["", "", "--filter {selection}", "--filter 'label!=keep'", "--filter 'label!=tier=one'", "--filter x=y"],
    "until": ["", "", "--filter until=1h", "--filter until=-1h", "--filter until=2001-02-03", "--filter until=soon"],
    "ps_filter": [
        "{selection}",
        "name={container}",
        "name=^/?web$",
        "name=o",
        "volume={volume}",
        "volume=/data",
        "volume=/logs",
        "network={network}",
        "network=bridge",
        "status=exited",
        "exited=3",
        "before={container}",
        "since={container}",
        "publish=8000-9000",
        "publish=1:2",
        "expose=81",
        "ancestor={image}",
        "colour=red",
    ],
    "volume_filter": ["{selection}", "name={volume}", "name=^l", "dangling=true", "dangling=false", "driver=local"],
    "network_filter": ["{selection}", "name={network}", "name=^b", "type=custom", "dangling=true", "driver=bridge"],
    "event_filter": [
        "",
        "",
        "-f type=container",
        "-f container={server}",
        "-f volume={volume}",
        "-f network={network}",
    ],
    "quiet_change": [
        "docker create --name {server} {options} {image}",
        "docker rename {server} {server}",
        "docker start {server}",
        "docker volume create {volume}",
        "docker volume rm {volume}",
        "docker volume create",
        "docker network create {network}",
        "docker network connect {network} {server}",
    ],
    "options": ["--stop-signal KILL {label} {mount} {joining} {publishing}"],
    "call": [
        "-X POST {api}/containers/{server}/start",
        "-X POST {api}/containers/{container}/stop",
        "-X POST {api}/containers/{job}/wait",
        "-X POST '{api}/containers/{container}/rename?name='",
        "-X POST '{api}/containers/{container}/resize?h=1&w=x'",
        "-X DELETE {api}/networks/{network}",
        "-X DELETE '{api}/volumes/{volume}?force=1'",
        "-o /dev/null -I '{api}/containers/{container}/archive?path=/tmp'",
        "-o /dev/null -0 {api}/containers/{container}/json",
        "-o /dev/null '{api}/containers/json?limit=x'",
        "-o /dev/null '{api}/volumes?filters=x'",
        "-o /dev/null -H 'Content-Type: application/json' -d '{\"Name\":3}' {api}/volumes/create",
        "{api}/libpod/_ping",
        "http://docker/v9.99/containers/{container}/json",
    ],
    "api": ["http://docker", "http://docker/v1.41"],
    "force": ["", "-f"],
    "compose": ["docker-compose -p shop"],
}
_ROW = "--format '{{.Names}} {{.State}} {{.Ports}} {{.Networks}} {{.Label \"tier\"}}'"
_EVENT = "--format '{{.Type}} {{.Action}} {{.Actor.ID}} {{index .Actor.Attributes \"name\"}}'"
_IMAGES = f"docker images --format '{{{{.Repository}}}}:{{{{.Tag}}}}' '{TAGS}'"
_CURL = "s=${DOCKER_HOST:-/run/docker.sock}; curl -s --unix-socket ${s#unix://} -w '%{response_code}'"
_OPENING = [
    "docker network create {label} front",
    "docker volume create {label} data",
    f"docker run -d --name web --network front -v data:/data --stop-signal KILL {{label}} {{publishing}} {BOX}",
    f"docker create --name store --stop-signal KILL {{label}} {WITH_VOLUME}",
]
#: Each command, with its weight.
_COMMANDS = {
    "docker run -d --name {server} {options} {image}": 5,
    "docker create --name {server} {options} {image}": 3,
    "docker create --name {server} --stop-signal KILL --link {server}:peer {image}": 1,
    "docker run --rm --network container:{container} {image} true": 0.5,
    "docker create --name=-{server} {image}": 0.3,
    "docker run --name {job} {label} {mount} {joining} {image} sh -c 'echo out; exit 3'": 3,
    "docker run --rm {mount} {joining} {image} ls /data /more": 1,
    "echo in | docker run -i --rm {image} cat": 0.5,
    "docker run --rm {image} no-such-program": 0.5,
    "docker start {server}": 3,
    "docker start -a {job}": 1,
    "docker stop {container}": 1,
    "docker kill {container}": 1,
    "docker restart {server}": 1,
    "docker pause {server} && docker unpause {same}": 0.5,
    "docker wait {job}": 1,
    "docker rm {force} {container}": 2,
    "docker rm -fv {container}": 1,
    "docker rm --link {server}/peer": 0.5,
    "docker rename {server} {server}": 2,
    "docker rename {job} {job}": 1,
    "docker update --cpu-shares 512 {container}": 0.5,
    "docker exec {container} sh -c 'echo out; exit 4'": 2,
    "docker exec {server} sh -c 'echo more >>/data/file; cat /data/file'": 2,
    "docker exec -i {server} echo unread </dev/zero": 1,
    "docker cp note {container}:/tmp && docker cp {same}:/tmp/note - | tar xO": 2,
    "docker cp {container}:/nothing -": 0.5,
    "docker logs {container}": 2,
    "docker port {container}": 1,
    "docker top {job}": 0.5,
    "docker stats --no-stream --format '{{.Name}}' {job}": 0.3,
    "docker checkpoint ls {container}": 0.3,
    "docker inspect {any}": 5,
    "docker container inspect {container}": 3,
    "docker inspect -f '{{.Name}}' $(docker ps -lq)": 1,
    f"docker ps {_ROW}": 1,
    f"docker ps -n 2 {_ROW}": 1,
    f"docker ps -a --no-trunc -f '{{ps_filter}}' {_ROW}": 8,
    "docker volume create {label} {volume}": 2,
    "docker volume create {label}": 1,
    "docker volume inspect {volume}": 1,
    "docker volume ls -q -f '{volume_filter}'": 3,
    "docker volume rm {force} {volume}": 2,
    "docker network create {label} {network}": 3,
    "docker network create bridge": 0.3,
    "docker network inspect {network}": 2,
    "docker network ls --format '{{.Name}}' -f '{network_filter}'": 3,
    "docker network connect {network} {container}": 2,
    "docker network disconnect {force} {network} {container}": 2,
    "docker network rm {network}": 1,
    "docker container prune -f {pruning} {until}": 2,
    "docker volume prune -f {pruning}": 2,
    "docker volume prune -af {pruning}": 1,
    "docker network prune -f {pruning} {until}": 2,
    "docker system df --format '{{.Type}} {{.TotalCount}} {{.Active}}' | grep -e Containers -e Volumes": 0.5,
    f"t=$(date +%s.%N); {{quiet_change}}; docker events --since $t --until $(date +%s.%N) {{event_filter}} {_EVENT}": 4,
    "docker build -q --no-cache --build-arg MARK={number} -t {tag} .": 2,
    "docker tag {tag} {tag}": 1.5,
    "docker tag {image} {tag}": 1,
    "docker commit -c 'ENV MARK={number}' {job} {tag}": 1,
    "docker run --rm --pull never {tag} sh -c 'echo $MARK'": 2,
    "docker image inspect -f '{{.Config.Env}}' {tag}": 1,
    "docker inspect -f '{{json .RepoTags}}' {tag} | tr -d '[]' | tr , '\\n'": 1,
    "docker image inspect -f ok {tag} && docker save {same} | docker load": 0.5,
    "docker rmi {tag} 2>&1 | grep -v ^Deleted": 1,
    _IMAGES: 1,
    f"{_CURL} {{call}}": 8,
    "docker ps -a --no-trunc --format '{{.Names}} {{.Image}} {{.Mounts}} {{.Labels}}'": 1,
    "docker diff {container}": 0.3,
    "{compose} run --rm -T site sh -c 'ls /data; exit 5' 2>/dev/null": 0.5,
    "{compose} up -d": 1.5,
    "{compose} ps -q": 0.5,
    "{compose} exec -T site ls /files": 0.5,
    "{compose} port site 80": 0.3,
    "{compose} stop": 0.3,
    "{compose} down": 0.3,
    "{compose} down -v": 0.3,
}
_ENDING = [f"docker ps -a {_ROW}", "docker volume ls -q", "docker network ls --format '{{.Name}}'", _IMAGES]


def generate(seed: int, length: int, fixed: Sequence[str] = ()) -> list[str]:
    """Return shell commands: a few that create objects, the `fixed` ones, `length` random ones, and listings."""
    chance = random.Random(seed)
    numbers = iter(range(8000, 9000))

    def expand(template: str) -> str:
        drawn: list[str] = []

        def draw(found: re.Match[str]) -> str:
            if found[1] == "same":
                return drawn[0]
            drawn.append(str(next(numbers)) if found[1] == "number" else expand(chance.choice(_CHOICES[found[1]])))
            return drawn[-1]

        return re.sub(r"(?<![{%])\{([a-z_]+)\}", draw, template)

    middle = chance.choices(list(_COMMANDS), list(_COMMANDS.values()), k=length)
    return [" ".join(expand(template).split()) for template in (*_OPENING, *fixed, *middle, *_ENDING)]


#: What differs between any two runs, and what stands for it.
_VARYING = {
    r"/run/docker-data/volumes/[^/]+": "VOLUME",  # this is a real path, so it has the real name
    r"/home/p\d+/\w+": "FOLDER",
    r"\b[0-9a-f]{64}\b|\b[0-9a-f]{12}\b": "ID",
    r"\d{4}-\d\d-\d\dT[\d:.]+(Z|[-+][\d:]+)": "TIME",
    r"\b([0-9a-f]{2}:){5}[0-9a-f]{2}\b": "MAC",
    r"\b(172|192)\.\d+\.\d+\.\d+(/\d+)?": "ADDRESS",  # the engine's pools have subnets of two sizes
    r"(?m)^WARNING: appswitch: .*\n?": "",
    r"(?m)^.*error waiting for container: context canceled.*\n?": "",  # the client may exit before it logs this
}
#: The lines of an inspection that are not compared.
_IGNORED_FIELDS = re.compile(
    r"""\.State\.Pid\ | \.GraphDriver\.
    | \.Mounts\[\]\.Mode\ =\ 'z?'  # an anonymous volume gets its label as a mount, whose default is z
    | \.VolumesFrom\[\]  # it has the ID in place of the name
    | \.IPPrefixLen
    | \.NetworkSettings\.Gateway\   # it is empty where the ports there are not the copy's
    | \.Aliases\[\]\ =\ '(web|store|web\.2|job|task)'  # in a worktree, the alias stands in for the plain name
    """,
    re.VERBOSE,
)


def comparable(command: str, output: str) -> list[str]:
    """Return the lines of a command's output, without what may differ between two runs at the engine."""
    if output.startswith("[\n"):
        document, end = json.JSONDecoder().raw_decode(output)
        fields = (line for line in _fields(document, "") if not _IGNORED_FIELDS.search(line))
        return sorted(map(_masked, (*fields, *output[end:].splitlines())))
    lines = [" ".join(line.split()) for line in _masked(output).splitlines()]
    if command.startswith("docker ps"):  # only the rows have an order
        return [" ".join(sorted(re.split(r"[ ,]+", line))) for line in lines]
    return sorted(set(lines) if command.startswith("docker-compose") else lines)


def _masked(text: str) -> str:
    for pattern, replacement in _VARYING.items():
        text = re.sub(pattern, replacement, text)
    return re.sub(r"\[ID(, ID)*\]", "[IDS]", text)


def _fields(value: Any, path: str) -> list[str]:
    """Return a line for each value in a document. An empty list or object counts as null, as it does for Go."""
    if value and isinstance(value, dict):
        return [line for key in value for line in _fields(value[key], f"{path}.{key}")]
    if value and isinstance(value, list):
        return [line for item in value for line in _fields(item, f"{path}[]")]
    return [] if value in (None, [], {}) else [f"{path} = {value!r}"]


def exact_fields(document: Any) -> set[str]:
    """Return a line for each value of an inspected object, whatever the order of its lists."""
    return set(_fields(document, ""))
