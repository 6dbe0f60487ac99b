"""Containers in a secure cluster whose policy has owners."""

import pytest

from external.containers import dockerd
from external.containers.dockerd import PLAIN, RUN
from external.containers.images import BOX
from external.containers.machine import Machine
from external.containers.probing import PROBE, ask, hosts
from support.policies import apply, owner
from support.program import wait_until
from system.secure import using

pytestmark = [pytest.mark.slow, pytest.mark.security]

__all__ = ["hosts"]

OWNERS = "default = 'allow'\n" + owner("name = 'db*'\ntag = 'tier=db'", "host = 'h2'")


@pytest.fixture(scope="module")
def docker(hosts):
    """On the first host. The second is the admin, and serves `db`."""
    using.found(admin := hosts[1])
    apply(admin, OWNERS)
    admin.run([PROBE, "serve", "7"], name="db")
    with Machine(hosts[0].namespace.enter()) as machine:
        machine.up(f"--join {admin.token()} --node-name h1")
        dockerd.set_up(machine)
        machine.sh(f"{RUN} -d --name echo -p 7007:7 {BOX} probe serve 7")
        machine.wait_service("db", 2)
        admin.wait_service("echo", count=2)
        yield machine


def test_containers_use_the_tunnel(docker, hosts):
    with hosts.capture() as packets:
        assert ask(docker, "echo", "db", 7) == [docker.sh("docker exec echo probe look_up echo.appswitch")] * 2
        for protocol in ("tcp", "udp"):
            assert hosts[1].check([PROBE, "ask", protocol, "echo", "7"], ip="10.1.1.1").stdout.startswith("10.1.1.1")
        seen = packets()
    assert seen
    assert not using.in_the_clear(seen)
    assert hosts[1].namespace.do(str(PROBE), "ask", "tcp", hosts[0].address, "7007").startswith(hosts[1].address)


@pytest.mark.parametrize(
    ("options", "claim"),
    [("--name db2", "name 'db2'"), ("-l appswitch.name=db", "name 'db'"), ("-l appswitch.tag.tier=db", "tag")],
)
def test_the_runtime_refuses_an_owned_claim(docker, options, claim):
    said = docker.refusal(f"{RUN} --rm {options} {BOX} true")
    assert f"may not claim the {claim}" in said
    assert "line 2 of policy 1" in said


def test_a_running_container_loses_its_name(docker, hosts):
    admin = hosts[1]
    assert "echo loses its claim" in apply(admin, OWNERS + owner("name = 'echo'", "host = 'h2'")).stdout
    wait_until(lambda: not admin.services("echo"), admin.describe)
    wait_until(lambda: ask(docker, "echo", "db", 7)[0] == "EACCES", docker.logs)
    rightful = admin.run([PROBE, "serve", "7"], name="echo", ip="10.1.1.7")
    wait_until(lambda: "10.1.1.7" in [row["vip"] for row in docker.ask("services")], docker.logs)
    assert ask(docker, "echo", "127.0.0.1", 7) == ["127.0.0.1"] * 2  # as a health check does
    assert ask(docker, "echo", "10.1.1.7", 7)[0] == "EACCES"
    rightful.terminate()
    admin.cli("policy", "rollback")
    admin.wait_service("echo", count=2)
    wait_until(
        lambda: ask(docker, "echo", "db", 7) == [docker.sh("docker exec echo probe look_up echo.appswitch")] * 2,
        docker.logs,
    )


def test_a_container_of_runc_cannot_use_the_tunnel(docker, hosts):
    """Docker's NAT would give it this host's tunnel address."""
    [real] = [row["address"] for row in docker.ask("services") if row["name"] == "db" and row["protocol"] == "tcp"]
    address = real.rpartition(":")[0]
    knock = f"{BOX} nc -w 1 {address} 9"
    assert "refused" in docker.refusal(f"{PLAIN} --rm --network host {knock}")
    assert "timed out" in docker.refusal(f"{PLAIN} --rm {knock}")
