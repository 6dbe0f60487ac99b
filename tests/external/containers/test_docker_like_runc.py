"""What a container without keys notices of its user-defined network. `make check WHAT=compose` compares much more."""

import json

import pytest

from external.containers import dockerd
from external.containers.dockerd import HTTPD, PLAIN, RUN
from external.containers.images import BOX
from external.containers.machine import Machine

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def docker(machine: Machine) -> Machine:
    dockerd.set_up(machine)
    machine.sh("docker network create --subnet 172.30.0.0/24 front; docker network create --subnet 172.31.0.0/24 early")
    machine.sh(f"{RUN} -d --network front --name web {HTTPD}")
    machine.wait_service("web")
    return machine


@pytest.mark.extended
def test_the_default_route_follows_the_engines(docker: Machine) -> None:
    assert "default via 172.30.0.1 " in docker.sh("docker exec web ip route")
    docker.sh("docker network connect early web")  # Docker prefers the first name
    docker.until("nsenter -n -t $(docker inspect -f {{.State.Pid}} web) ip route | grep 'default via 172.31.0.1 '")


@pytest.mark.extended
def test_ipv6_is_off_where_the_engine_has_it_off(docker: Machine) -> None:
    look = "ip -6 -o address show lo"
    assert docker.sh(f"docker exec web {look}") == docker.sh(f"{PLAIN} --rm --network front {BOX} {look}")


@pytest.mark.extended
def test_signals_are_ignored_and_blocked_as_with_runc(docker: Machine) -> None:
    look = "grep -E '^Sig(Blk|Ign)' /proc/self/status"
    assert docker.sh(f"{RUN} --rm {BOX} {look}") == docker.sh(f"{PLAIN} --rm {BOX} {look}")
    plain = docker.sh(f"{PLAIN} -d {BOX} sleep inf")
    assert docker.sh(f"docker exec web {look}") == docker.sh(f"docker exec {plain} {look}")
    docker.sh(f"docker rm -f {plain}")


@pytest.mark.extended
def test_devices_are_as_in_sysfs_and_carry_datagrams_beyond_their_mtu(docker: Machine) -> None:
    options = "--ipv6 --subnet 172.29.0.0/24 --subnet fd00:29::/64 -o com.docker.network.driver.mtu=1400"
    docker.sh(f"docker network create {options} small")
    for number, (name, run) in enumerate((("one", RUN), ("two", RUN), ("native", PLAIN)), 2):
        addresses = f"--ip 172.29.0.{number} --ip6 fd00:29::{number}"
        docker.sh(f"{run} -d --network small {addresses} --name {name} {BOX} probe echo 7")
    docker.sh("docker network create -o com.docker.network.driver.mtu=1300 tiny; docker network connect tiny two")
    pid, sandbox = docker.sh("docker inspect -f '{{.State.Pid}} {{.NetworkSettings.SandboxKey}}' two").split()
    look = r"(ip -o link | grep -Eo '^[0-9]+: eth.|mtu 1[0-9]+'; ip -o address | grep -Eo 'fe80::[^ ]+/64') | xargs"
    (docker.folder / "look.sh").write_text(look)
    seen = docker.until(
        f"diff <(nsenter -n -t {pid} sh look.sh) <(nsenter --net={sandbox} sh look.sh | tee seen) && cat seen"
    )
    assert "mtu 1400" in seen
    assert "fe80::" in seen
    docker.wait_service("one")
    for client, server in (("two", 2), ("one", 4), ("native", 2)):
        asks = f"probe ask_long 172.29.0.{server} 7; probe ask_long fd00:29::{server} 7"
        assert docker.sh(f"docker exec {client} sh -c '{asks}'").split() == ["whole"] * 2, (client, server)
    assert docker.sh("docker cp one:/bin/probe .; appswitch run -- ./probe ask_long 172.29.0.2 7") == "whole"
    docker.sh("docker exec one ping -c1 -s 4000 172.29.0.4; docker rm -f one two native")


@pytest.mark.security
def test_a_privileged_exec_is_warned(docker: Machine) -> None:
    """By the runtime, because `docker exec --privileged` fails on a host that lacks any capability."""
    process = {"args": ["/bin/true"], "cwd": "/", "capabilities": {"bounding": ["CAP_NET_ADMIN"]}}
    (docker.folder / "process.json").write_text(json.dumps(process))
    runtime = "runtime/appswitch-runc --root /run/docker/runtime-runc/moby"
    said = docker.sh(f"{runtime} exec --process process.json $(docker inspect -f {{{{.Id}}}} web)")
    assert said.startswith("appswitch: warning: this exec may set firewall rules")


@pytest.mark.extended
def test_port_53_of_a_neighbour_is_closed_unless_it_listens(docker: Machine) -> None:
    docker.sh(f"{RUN} -d --network front --name dns {HTTPD} -p 53")
    docker.wait_service("dns")
    probe = "docker exec {} /usr/bin/bash -c '</dev/tcp/{}/53'"
    assert "Connection refused" in docker.refusal(probe.format("dns", "web"))
    docker.sh(probe.format("web", "dns") + "; docker rm -f dns")


@pytest.mark.extended
def test_it_serves_after_its_stop_signal(docker: Machine) -> None:
    docker.sh("docker kill -s TERM web")
    assert docker.sh(f"{RUN} --rm --network front {BOX} wget -qO- http://web/") == "hello"


@pytest.mark.security
def test_a_network_connected_later_gives_egress_unless_that_is_denied(docker: Machine) -> None:
    docker.sh("docker network create --internal inner; echo host >index.html; busybox httpd -p 8099")
    get = "wget -qO- http://172.30.0.1:8099/"
    docker.sh(f"{RUN} -d --network inner --name late {BOX}; docker network connect front late")
    assert docker.sh(f"docker exec late {get}") == "host"
    docker.sh("docker rm -f late web; appswitch down --force")
    docker.up("--egress deny")
    assert "Permission denied" in docker.refusal(f"{RUN} --rm --network front {BOX} {get}")
