"""Containers that outlive their switch are adopted by the next one, or killed so that their engine restarts them."""

import pytest

from external.containers.dockerd import PLAIN
from external.containers.images import BOX
from external.containers.machine import Machine

pytestmark = pytest.mark.extended

SERVER = f"--runtime appswitch --stop-signal KILL {BOX} sh -c 'echo up >/tmp/index.html; httpd -f -h /tmp'"
STATES = "docker inspect -f '{{.State.Status}} {{.State.ExitCode}} {{.RestartCount}}' web side once plain"


def crash(docker: Machine) -> None:
    pids = " ".join(str(process["pid"]) for process in docker.ask("status")["processes"])
    docker.sh(f"kill -STOP {pids} || true; kill -KILL {pids} || true; flock run/*lock true")


def test_only_containers_that_cannot_be_adopted_are_killed(docker: Machine) -> None:
    docker.sh(f"{PLAIN} -d --name web --restart on-failure -p 8080:80 {SERVER}")
    docker.sh(f"{PLAIN} -d --name once {SERVER}; {PLAIN} -d --name plain --runtime runc {BOX}")
    docker.sh(f"{PLAIN} -d --name side --restart always --network container:web --runtime appswitch {BOX}")
    docker.sh("appswitch run --name program -- sh -c 'echo $$ >program.pid; exec sleep inf' &>/dev/null &")
    docker.until("test -s program.pid && curl -fsm2 localhost:8080")

    assert "adopted programs of an earlier switch (4)" in docker.sh("appswitch down --force; appswitch up")
    docker.until("curl -fsm2 localhost:8080")
    assert docker.sh(STATES).splitlines() == ["running 0 0"] * 4

    crash(docker)
    said = docker.sh("appswitch up")
    assert "killed containers that had lost their network (3)" in said
    assert "adopted" not in said
    docker.until(f"curl -fsm2 localhost:8080 && {STATES} | grep exited")
    docker.until("docker inspect -f '{{.State.Status}} {{.RestartCount}}' side | grep -E 'exited|running 1'")
    assert docker.sh(STATES).splitlines() == ["running 0 1", "running 0 1", "exited 137 0", "running 0 0"]
    assert docker.sh("docker exec side wget -qO- localhost") == "up"
    assert [row["name"] for row in docker.ask("status")["unserved"]] == ["program"]


def test_a_joined_container_is_killed_even_if_the_switch_stops_while_it_waits(docker: Machine) -> None:
    docker.sh(f"docker rm -f web side; {PLAIN} -d --name web {SERVER}")
    docker.sh(f"{PLAIN} -d --name side --restart always --network container:web --runtime appswitch {BOX}")
    crash(docker)
    docker.sh("appswitch up; docker wait web; appswitch down; appswitch up; appswitch up --upgrade; docker start web")
    docker.until("docker inspect -f '{{.State.Status}} {{.RestartCount}}' side | grep 'running 1'")


def test_containers_that_could_not_restart_without_a_switch_are_started(docker: Machine) -> None:
    docker.sh("docker update --restart always web")
    docker.install("docker", "--wait 0")
    crash(docker)
    docker.sh("kill -KILL $(docker inspect -f {{.State.Pid}} web)")
    docker.until("docker inspect -f '{{.State.Status}} {{.State.Error}}' web | grep 'exited.*no switch is up'")
    docker.refusal("docker start once")
    docker.sh("appswitch up")
    docker.until("! test -e run.missed && docker exec side wget -qO- localhost")
    assert [line.split()[0] for line in docker.sh(STATES).splitlines()] == ["running", "running", "exited", "running"]
