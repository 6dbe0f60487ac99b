"""A container's idle connection is reset once the program on another host is certainly gone, and stays otherwise."""

from pathlib import Path

import pytest

from external.containers import dockerd
from external.containers.dockerd import RUN
from external.containers.images import BOX
from external.containers.machine import Machine
from external.containers.probing import hosts
from support.program import wait_until
from system.hosts import conftest
from system.hosts.conftest import actor_file, actor_on

pytestmark = pytest.mark.extended

__all__ = ["actor_file", "actor_on", "hosts"]

POOL = (Path(conftest.__file__).with_name("src") / "pool.py").read_text()
SINGLETON = 'name = "shop"\n[db]\nrun = "sleep inf"\nready = "start"\nsingleton = true\n'


@pytest.fixture(scope="module")
def docker(hosts):
    """Docker runs on the first host. The second is the one that is lost."""
    with Machine(hosts[0].namespace.enter()) as machine:
        machine.up("--node-interface eth0 --timings local")
        hosts[1].up("--join", machine.sh("appswitch token 2>/dev/null"), "--timings", "local")
        dockerd.set_up(machine)
        yield machine


def connect_both_ways(docker, host, actor, name, port, prefix):
    """Connect an actor with the containers PREFIX_client and PREFIX_server. Its sockets get the same names."""
    client, server = f"{prefix}_client", f"{prefix}_server"
    actor(POOL)
    actor(f"listener = listen({port})")
    wait_until(lambda: (name, port) in [(row["name"], row["port"]) for row in docker.ask("services")], docker.logs)
    docker.sh(f"{RUN} -d --name {client} {BOX} probe idle {port} {name}")
    docker.sh(f"{RUN} -d --name {server} {BOX} probe idle 80")
    host.wait_service(server)
    actor(f"{client} = listener.accept()[0]; {server} = call({server!r}, 80)")
    for container in (client, server):
        docker.until(f"docker logs {container} | grep connected")


def partition(docker, hosts):
    hosts.split([hosts[0]], [hosts[1]])
    wait_until(lambda: "failed" in [row["state"] for row in docker.ask("members")], docker.logs)


def outcomes(docker, prefix):
    """Wait for the two containers to exit, and return what each has received, or its error."""
    names = f"{prefix}_client {prefix}_server"
    return docker.sh(
        f"docker wait {names} >/dev/null; for name in {names}; do docker logs --tail 1 $name; done"
    ).split()


def test_a_host_returns_without_some_connections(docker, hosts, actor_on):
    there = actor_on(hosts[1], "there")
    connect_both_ways(docker, hosts[1], there, "there", 80, "dead")
    connect_both_ways(docker, hosts[1], there, "there", 81, "live")
    partition(docker, hosts)
    there("vanish(dead_client, dead_server)")
    hosts.heal()
    assert outcomes(docker, "dead") == ["ECONNRESET"] * 2
    there("live_client.send(b'data'), live_server.send(b'data')")
    assert outcomes(docker, "live") == ["data"] * 2


def test_a_singleton_is_forced_onto_another_host(docker, hosts, actor_on):
    db = actor_on(hosts[1], "shop", tags=["app.part=shop/db", "app.singleton=true"])
    other = actor_on(hosts[1], "shop", tags=["app.part=shop/other"])
    connect_both_ways(docker, hosts[1], db, "shop", 80, "db")
    connect_both_ways(docker, hosts[1], other, "shop", 81, "other")
    (docker.folder / "app.toml").write_text(SINGLETON)
    assert "is a singleton" in docker.refusal("appswitch app up -d --only db")
    partition(docker, hosts)
    docker.sh("appswitch app up -d --only db --force")
    assert [outcome in ("ECONNRESET", "EPIPE") for outcome in outcomes(docker, "db")] == [True, True]
    hosts.heal()
    other("other_client.send(b'data'), other_server.send(b'data')")
    assert outcomes(docker, "other") == ["data"] * 2
