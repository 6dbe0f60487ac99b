"""A container, its execs and the containers that join it are one network.

`make check WHAT=compose` compares that with runc.
"""

import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from external.containers import dockerd
from external.containers.dockerd import HTTPD, RUN
from external.containers.images import BOX
from external.containers.machine import Machine
from external.containers.probing import ask
from support import needs
from support.modes import MYSELF, Person
from support.released import Versions

pytestmark = pytest.mark.extended


@pytest.fixture(scope="module")
def docker(engines: None) -> Iterator[Machine]:
    with Machine() as machine:
        machine.up("--workers 2")
        dockerd.set_up(machine)
        machine.sh("docker network create --subnet 172.30.0.0/24 front")
        yield machine


def namespace(docker: Machine, container: str) -> str:
    return docker.sh(f"readlink /proc/$(docker inspect -f {{{{.State.Pid}}}} {container})/ns/net")


def exec_namespace(docker: Machine, container: str) -> str:
    return docker.sh(f"docker exec {container} readlink /proc/self/ns/net")


def test_an_exec_sees_the_containers_sockets_and_processes(docker: Machine) -> None:
    docker.sh(f"{RUN} -d --network front --name web {HTTPD}")
    docker.wait_service("web")
    script = "echo logged >/proc/1/fd/1; netstat -ltn | grep -c ':80 '; httpd -p 80; wget -qO- web"
    seen = docker.sh(f'docker exec web sh -c "exec 2>&1; {script}"').splitlines()
    assert seen == ["1", "httpd: bind: Address already in use", "hello"]
    docker.until("docker logs web | grep logged")
    # The port of an exec is free for the container as soon as that has closed it.
    listen = "import os, socket; socket.create_server(('', 81)).close(); os.system('touch /tmp/closed; sleep inf')"
    docker.sh(f'docker exec -d web python3 -IS -c "{listen}"')
    docker.sh("docker exec web sh -c 'until [ -e /tmp/closed ]; do sleep 0.1; done; httpd -p 81'")


def test_tools_find_the_process_of_a_listener_until_it_is_closed(docker: Machine) -> None:
    docker.sh(f"{RUN} -d --network front --name found {BOX} probe listen_twice 80")
    docker.until("docker logs found | grep listens")
    tools = "lsof -ti :80; /usr/bin/fuser -n tcp 80 2>/dev/null; ss -Hltnp sport = 80 | grep -o pid=1,"
    assert docker.sh(f"docker exec found sh -c '{tools}'").replace("pid", " pid").split() == ["1", "1", "pid=1,"]
    docker.sh("docker kill -s USR1 found")
    assert docker.until("docker logs found | grep -A9 -B9 again").split() == ["listens", "EADDRINUSE", "again"]
    assert docker.sh("docker exec found sh -c 'lsof -ti :80; ss -Hltn sport = 80 | wc -l'").split() == ["1"] * 2


def test_an_exec_sees_connections_until_they_end(docker: Machine) -> None:
    docker.sh(f"{RUN} -d --network front --name drains {BOX} probe serve 80")
    docker.wait_service("drains", 2)
    docker.sh(f"{RUN} -d --network front --name holds {BOX} probe hold drains 80")
    count = "netstat -tn | grep -c ESTABLISHED"
    assert docker.until(f"docker exec drains {count}") == "1"
    docker.sh(f"docker exec -d drains sh -c '{count} >/tmp/first; while {count}; do sleep 0.1; done; touch /tmp/end'")
    assert docker.until("docker exec drains grep . /tmp/first") == "1"
    docker.sh("docker kill holds; docker exec drains sh -c 'until [ -e /tmp/end ]; do sleep 0.1; done'")


def test_a_container_with_another_identity_has_its_own_network(docker: Machine) -> None:
    """Its datagrams would otherwise pass as the other's."""
    docker.sh(f"{RUN} -d --network front --name open {HTTPD}")
    docker.sh(f"{RUN} -d --network container:open --name closed --label appswitch.egress=deny {BOX}")
    assert namespace(docker, "open") != namespace(docker, "closed") == exec_namespace(docker, "closed")


def test_containers_of_a_released_version_keep_running(
    docker: Machine, appswitch_command: Callable[[Person], Path], public: Path
) -> None:
    old, source = Versions(appswitch_command, public).released(MYSELF), public / "released"
    needs.extract(source, "native/container", "tools/build_runtime.py")
    subprocess.run([sys.executable, source / "tools/build_runtime.py"], check=True)
    docker.sh("docker ps -aq | xargs -r docker rm -f; appswitch down --force")
    docker.use(docker.folder / "old")
    docker.sh(f"APPSWITCH_WITHOUT=core {old} up; {old} container install docker --dir $PWD/runtime --wait 80")
    docker.sh(f"{RUN} -d --network front --name app {BOX} probe serve 80")
    for name, port in (("stays", 81), ("restarts", 82)):
        docker.sh(f"{RUN} -d --network container:app --name {name} {BOX} probe serve {port}")
    docker.wait_service("app", 6)
    docker.sh("appswitch up --upgrade")
    assert ask(docker, "app", "127.0.0.1", 81) == ["127.0.0.1"] * 2  # still with the released runtime
    docker.install("docker", "--wait 80")
    assert exec_namespace(docker, "stays") == namespace(docker, "stays") == namespace(docker, "app")
    docker.sh("docker restart -t 0 restarts")
    docker.wait_service("app", 6)
    assert namespace(docker, "restarts") == namespace(docker, "app")
    for container, port in (("restarts", 80), ("restarts", 81), ("stays", 82)):
        assert ask(docker, container, "127.0.0.1", port) == ["127.0.0.1"] * 2


def test_a_restarted_container_rejoins_its_siblings_once_a_debug_container_has_left(docker: Machine) -> None:
    join = f"{RUN} --network container:main"
    docker.sh(f"{RUN} -d --network front --name main {BOX}; {join} -d --cap-add NET_ADMIN --name debug {BOX}")
    docker.sh(f"{join} -d --name side {BOX}")
    assert namespace(docker, "side") == namespace(docker, "debug") != namespace(docker, "main")
    docker.sh("docker kill debug; docker wait debug; docker restart -t 0 side")
    assert namespace(docker, "side") == namespace(docker, "main")
