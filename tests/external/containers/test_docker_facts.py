"""What the runtime learns from Docker."""

import pytest

from external.containers import dockerd, learned
from external.containers.dockerd import HTTPD, PLAIN, RUN
from external.containers.images import BOX
from external.containers.machine import Machine

pytestmark = pytest.mark.extended

GROUP = "--label appswitch.tag.group"
SOURCES = ("api", "database")


@pytest.fixture(scope="module")
def docker(machine: Machine) -> Machine:
    """`many` is on four networks. One was internal in an earlier life."""
    dockerd.set_up(machine, {"icc": False, "bip": "10.6.0.1/24", "fixed-cidr": "10.6.0.128/25"})
    machine.sh(
        "docker network create --internal --subnet 10.9.0.0/24 again; docker network rm again; "
        "docker network create --subnet 10.9.0.0/24 again; "
        "docker network create --internal -o com.docker.network.bridge.enable_icc=false back; "
        "ip link add parent up type veth; docker network create -d macvlan -o parent=parent --subnet 10.8.0.0/24 lan; "
        f"{PLAIN} -d --name many -p 8080:80 {BOX}; "
        "for name in again back lan; do docker network connect $name many; done"
    )
    return machine


@pytest.mark.parametrize("source", SOURCES)
def test_networks(docker: Machine, source: str) -> None:
    found = learned.facts(docker, "many", source)
    assert found["networks"] == [
        ["again", False, False, False],
        ["back", True, True, False],
        ["bridge", False, True, False],
        ["lan", False, False, True],
    ]
    assert (found["internal"], found["engine_dns"], found["host_network"]) == (False, True, False)


def test_a_container_that_joins_a_network_keeps_its_own_name_labels_and_folder(docker: Machine) -> None:
    id_ = docker.sh(f"{PLAIN} -d --name joins --network container:many {GROUP}=1 {BOX}")
    found, other = learned.facts(docker, "joins"), learned.facts(docker, "many")
    assert (found["name"], found["labels"]) == ("joins", {"appswitch.tag.group": "1"})
    assert found["folder"].endswith(id_)
    assert (found["networks"], found["published"], found["engine_dns"]) == (other["networks"], ["80/tcp"], True)


def test_the_hosts_network(docker: Machine) -> None:
    docker.sh(f"{PLAIN} -d --name host --network host {BOX}; {PLAIN} -d --name guest --network container:host {BOX}")
    assert learned.facts(docker, "host")["host_network"]
    assert learned.facts(docker, "guest")["host_network"]


def test_a_network_that_docker_does_not_know_is_named_after_its_bridge(docker: Machine) -> None:
    docker.sh(
        f"{PLAIN} -d --name wired --network none {BOX}; pid=$(docker inspect -f {{{{.State.Pid}}}} wired); "
        "ip link add other type bridge; ip link add port master other type veth peer eth0 netns $pid; "
        "nsenter -n -t $pid ip address add 10.7.0.2/24 dev eth0"
    )
    assert learned.facts(docker, "wired")["networks"] == [["other", False, False, False]]
    docker.sh("bridge link set dev port isolated on")
    assert learned.facts(docker, "wired")["networks"] == [["other", False, True, False]]


def test_labels_are_found_under_mounts_over_dockers_files(docker: Machine) -> None:
    mounts = " ".join(f"-v $PWD/empty:/etc/{name}" for name in ("hostname", "hosts", "resolv.conf"))
    docker.sh(f"touch empty; {RUN} -d --name covered {mounts} --dns-search example {GROUP}=1 {HTTPD}")
    assert "group=1" in docker.wait_service("covered")[0]["tags"]


def test_networks_are_known_while_dockerd_starts_containers_and_serves_no_api(docker: Machine) -> None:
    docker.sh(f"{RUN} -d --name early --restart always --network again --stop-signal KILL {HTTPD}")
    docker.wait_service("early")
    docker.sh("docker kill $(docker ps -q | tail -n +2)")
    dockerd.stop(docker)
    docker.wait_service("early", 0)
    dockerd.start(docker)
    assert "engine.network=again" in docker.wait_service("early")[0]["engine_tags"]
