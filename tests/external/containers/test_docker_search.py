"""A container's search ends at a program's name, and its queries reach a program that serves DNS."""

import pytest

from external.containers import dockerd
from external.containers.dockerd import RUN
from external.containers.images import BOX
from external.containers.machine import Machine
from support.hosts import Hosts
from support.needs import need
from system.names.resolvers import LIBRARIES, resolver_program

__all__ = ["resolver_program"]
pytestmark = pytest.mark.slow

DB, STRANGER, UPSTREAM, SERVER = "100.64.7.7", "2001:db8::66", "10.77.0.1", "100.64.53.1"
DNSMASQ = "dnsmasq --keep-in-foreground --conf-file=/dev/null --pid-file= --no-resolv"
#: With this label, a container on the default bridge gets the switch's resolv.conf.
LABELLED = "-l appswitch.weight=1"


@pytest.fixture(scope="module")
def docker(engines, appswitch_command):
    """The resolver at UPSTREAM gives every name below corp.test an IPv6 address, and knows no other."""
    need("dnsmasq")
    hosts = Hosts(1, appswitch_command)
    with Machine(hosts[0].namespace.enter()) as machine:
        machine.up()
        dockerd.set_up(machine)
        wildcard = f"--address=/corp.test/{STRANGER} --local=/#/"
        machine.sh(
            f"docker network create front; exec >/dev/null 2>&1; "
            f"{DNSMASQ} --bind-interfaces --listen-address={UPSTREAM} {wildcard} & "
            f"appswitch run --name db --ip {DB} -- busybox httpd -f -p 80 & "
            f"appswitch run --name zone --ip {SERVER} -- {DNSMASQ} --host-record=www.zone.test,192.0.2.80 &"
        )
        machine.wait_service("db")
        machine.wait_service("zone", 4)  # both protocols, in both families
        machine.until(f"ss -Hlnu src {UPSTREAM}:53 | grep -q .")
        yield machine
    hosts.close()


@pytest.mark.security
@pytest.mark.parametrize(
    ("options", "library"),
    [*((LABELLED, library) for library in LIBRARIES), ("--network front", "glibc"), ("--network front", "musl")],
)
def test_short_and_full_names_keep_their_meanings(docker, resolver_program, options, library):
    options += f" --dns {UPSTREAM} --dns-search corp.test -v {resolver_program(library)}:/bin/look-up"
    found = docker.sh(f"{RUN} --rm {options} {BOX} look-up 0:db" + " 6:db 6:db.corp.test" * 20).splitlines()
    assert found[0] in (f"db {DB}", f"db.appswitch {DB}")
    if library in ("glibc", "musl"):
        assert found[1:] == ["none", f"db.corp.test {STRANGER}"] * 20
    else:  # their next step looks like a lookup of the full name, so both may fail
        assert not [result for result in found[1::2] if STRANGER in result]
        assert {result for result in found[2::2] if STRANGER in result} <= {f"db.corp.test {STRANGER}"}


@pytest.mark.parametrize("options", [LABELLED, "--network front"])
def test_a_container_reaches_a_programs_dns_server(docker, options):
    script = "; ".join(f"probe dig www.zone.test zone {protocol}" for protocol in ("udp", "tcp"))
    assert docker.sh(f"{RUN} --rm {options} {BOX} sh -c '{script}'").split() == ["192.0.2.80"] * 2


@pytest.mark.security
def test_a_containers_configured_resolver_stays_with_the_switch(docker):
    assert docker.sh(f"{RUN} --rm {LABELLED} --dns {SERVER} {BOX} probe dig db.appswitch {SERVER}") == DB
