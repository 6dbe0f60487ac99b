"""A container is checked, and drained before it is stopped."""

import pytest

from external.containers.dockerd import HTTPD, RUN
from external.containers.images import BOX
from external.containers.machine import Machine
from support.program import wait_until

pytestmark = pytest.mark.slow


def await_state(docker: Machine, name: str, state: str) -> None:
    wait_until(lambda: docker.wait_service(name)[0]["state"] == state, lambda: f"{state}\n{docker.logs()}")


def test_labels_ask_for_a_check_and_a_weight(docker: Machine) -> None:
    labels = "-l appswitch.health=http:/ready -l appswitch.health-interval=0.5 -l appswitch.weight=7"
    docker.sh(f"{RUN} -d --name web --init -p 8080:80 {labels} {HTTPD}")
    await_state(docker, "web", "unhealthy")
    docker.sh("docker exec web touch /www/ready")
    await_state(docker, "web", "up")
    assert docker.wait_service("web")[0]["weight"] == 7
    docker.sh("appswitch drain web")
    docker.until("! curl -s http://127.0.0.1:8080/")
    docker.sh("appswitch undrain web")
    assert docker.until("curl -s http://127.0.0.1:8080/") == "hello"
    assert "ended" in docker.sh("appswitch stop web")


@pytest.mark.extended
def test_the_stop_signal_waits_for_open_connections(docker: Machine) -> None:
    docker.sh(f"{RUN} -d --name shop --init --stop-signal SIGUSR1 -l appswitch.drain=60 {HTTPD}")
    docker.sh("docker kill -s WINCH shop")
    await_state(docker, "shop", "up")
    client = r"exec 3<>/dev/tcp/shop/80; : >open; cat go; printf 'GET / HTTP/1.0\r\n\r\n' >&3; cat <&3 >answer"
    docker.sh(f'mkfifo go; appswitch run -- bash -c "{client}" &')
    docker.until("test -e open")
    docker.sh("docker stop -t 100 shop &")
    await_state(docker, "shop", "stopping")
    docker.sh(": >go")
    assert docker.sh("docker wait shop") == "138"
    docker.until("grep hello answer")


@pytest.mark.extended
def test_a_container_is_stopped_without_a_switch(docker: Machine) -> None:
    docker.sh(f"{RUN} -d --name left --init {BOX}; appswitch down --force; docker stop -t 100 left")
    assert docker.sh("docker wait left") == "143"
