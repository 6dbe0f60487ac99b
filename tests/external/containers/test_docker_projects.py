"""Two hosts of a cluster run a Compose project of the same name, and keep their services apart."""

import sys
from collections.abc import Iterator

import pytest

from external.containers import dockerd
from external.containers.dockerd import RUN
from external.containers.images import BOX
from external.containers.machine import Machine
from external.containers.probing import PROBE, hosts
from support.hosts import Hosts

pytestmark = [pytest.mark.slow, pytest.mark.starts_first]

__all__ = ["hosts"]

SERVE = f"{BOX} probe serve 7"
REFUSED = ["ECONNREFUSED"] * 2


def service(name: str, options: str = "") -> str:
    """Return the options that Compose would give."""
    labels = " ".join(f"-l com.docker.compose.{each}" for each in ("project=shop", f"service={name}", "config-hash=1"))
    return f"--network back --name shop-{name}-1 --network-alias {name} {labels} {options}"


def probe(machine: Machine, *actions: str) -> list[str]:
    script = "; ".join(f"probe {action}" for action in actions)
    return machine.sh(f"docker exec shop-app-1 sh -c '{script}'").splitlines()


def ask(machine: Machine, host: str) -> list[str]:
    return probe(machine, f"ask tcp {host} 7", f"ask udp {host} 7")


def reaches(machine: Machine, host: str) -> bool:
    return all(line[0].isdigit() for line in ask(machine, host))


@pytest.fixture
def staging(hosts: Hosts) -> Iterator[Machine]:
    """This host has no containers yet. The other one runs `db`, `cache`, `store` and `api`."""
    with Machine(hosts[0].namespace.enter()) as near, Machine(hosts[1].namespace.enter()) as far:
        near.up("--node-interface eth0 --node-name staging")
        far.up(f"--join {near.sh('appswitch token 2>/dev/null')} --node-name production")
        for machine in (near, far):
            dockerd.set_up(machine)
            machine.sh("docker network create back")
        for name in ("db", "cache", "store", "api"):
            far.sh(f"{RUN} -d {service(name)} {SERVE}")
        near.sh(f"{sys.executable} {PROBE} empty_resolver 172.17.0.1 &>/dev/null &")  # Docker's DNS forwards there
        near.wait_service("api.shop", 2)
        yield near


@pytest.mark.security
def test_a_service_that_this_host_has_or_had_never_leads_to_another_host(staging: Machine) -> None:
    vip = staging.wait_service("db.shop", 2)[0]["vip"]
    create = RUN.replace(" run ", " create ")
    staging.sh(f"{create} {service('db', '--network-alias store')} {BOX} probe serve 8")
    staging.sh(f"{create} {service('api', '-l appswitch.weight=1')} {SERVE}; {RUN} -d {service('app')} {BOX}")

    def check_apart() -> None:
        names = ("db", "db.shop", "db.shop.appswitch", "store")
        assert probe(staging, *(f"look_up {name}" for name in names)) == ["unknown"] * len(names)
        assert ask(staging, vip) == REFUSED
        assert reaches(staging, "cache")  # the project is divided
        assert reaches(staging, "api")  # it has keys

    check_apart()  # it has not started yet
    staging.sh("docker start shop-db-1")
    staging.wait_service("db.shop", 4)
    assert probe(staging, "look_up db") == [dockerd.address(staging, "shop-db-1")]
    assert ask(staging, vip) == REFUSED  # only the other host's has this port
    assert probe(staging, f"ask tcp {vip} 8")[0].endswith(vip)

    staging.sh("docker rm -f shop-db-1; docker kill shop-app-1; docker wait shop-app-1; appswitch down --force")
    staging.up()
    staging.sh("docker start shop-app-1")
    for name in ("db", "cache", "store", "api"):
        staging.wait_service(f"{name}.shop", 2)
    check_apart()

    assert "no Compose service" in staging.refusal("appswitch container forget cache.shop")
    staging.sh("appswitch container forget db.shop")
    assert reaches(staging, "db")
    staging.install("docker", "--service-scope cluster")
    staging.sh("docker restart -t 0 shop-app-1")
    assert reaches(staging, "store")
