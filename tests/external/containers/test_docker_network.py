"""Ways into a container from outside and out of it, other hosts, and what a restart does to them."""

import errno
import select
import socket
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from external.containers import dockerd
from external.containers.dockerd import HTTPD, PLAIN, RUN
from external.containers.images import BOX
from external.containers.machine import Machine
from external.containers.probing import PROBE, PROTOCOLS, ask, hosts
from support.hosts import Hosts
from support.modes import MYSELF
from support.program import DEADLINE, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.starts_first]

__all__ = ["hosts"]


@pytest.fixture(scope="module")
def docker(hosts: Hosts) -> Iterator[Machine]:
    """On the first host; the container `echo` serves port 7, which is published."""
    with Machine(hosts[0].namespace.enter()) as machine:
        machine.up("--node-interface eth0")
        dockerd.set_up(machine, {"live-restore": True})
        machine.sh(f"{RUN} -d --name echo -p 7007:7 -p 7007:7/udp {BOX} probe serve 7")
        machine.sh(f"{RUN} -d --name client {BOX}; {PLAIN} -d --name plain {BOX}; docker cp plain:/bin/probe .")
        machine.wait_service("echo", 2)
        yield machine


def vip_of_client(docker: Machine) -> str:
    return docker.sh("docker exec client probe look_up client.appswitch")


def reach_loopback(docker: Machine, container: str, port: int) -> None:
    """By an exec, which may begin before a busy relay knows of it."""
    wait_until(lambda: ask(docker, container, "127.0.0.1", port) == ["127.0.0.1"] * 2, docker.logs)


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_a_published_port_shows_the_clients_real_address(docker: Machine, hosts: Hosts, protocol: str) -> None:
    said = hosts[1].namespace.do(str(PROBE), "ask", protocol, hosts[0].address, "7007")
    assert said.split()[0] == hosts[1].address


@pytest.mark.extended
def test_clients_of_a_published_port_wait_for_a_stopped_server(docker: Machine, hosts: Hosts) -> None:
    docker.sh(f"{RUN} -d --name stopped -p 7080:80 {HTTPD}")
    docker.wait_service("stopped")
    docker.sh("docker pause stopped")
    workers = " ".join(str(row["pid"]) for row in docker.ask("status")["processes"] if row["role"].startswith("worker"))
    socks: list[socket.socket] = []

    def is_new_client_backlogged() -> bool:
        socks.append(sock := stack.enter_context(hosts[1].namespace.call(socket.socket)))
        sock.setblocking(False)
        assert sock.connect_ex((hosts[0].address, 7080)) == errno.EINPROGRESS
        return not select.select([], [sock], [], 0.3)[1]

    with ExitStack() as stack:
        docker.sh(f"kill -STOP {workers}")  # so a crowd arrives before the port can hold it back
        try:
            assert not any(is_new_client_backlogged() for _ in range(300))
        finally:
            docker.sh(f"kill -CONT {workers}")
        wait_until(is_new_client_backlogged, docker.logs)
        docker.sh("docker unpause stopped")
        for sock in socks:
            sock.settimeout(DEADLINE)
            sock.sendall(b"GET / HTTP/1.0\r\n\r\n")
        assert {sock.recv(12)[-3:] for sock in socks} == {b"200"}
    docker.sh("docker rm -f stopped")


def test_containers_see_each_others_virtual_ips(docker: Machine) -> None:
    assert ask(docker, "client", "echo", 7) == [vip_of_client(docker)] * 2


@pytest.mark.extended
def test_a_plain_container_reaches_an_undeclared_port_while_it_is_served(docker: Machine) -> None:
    address = dockerd.address(docker, "client")
    docker.sh("docker exec -d client probe serve 8; docker exec -d client probe serve 9 127.0.0.1")
    docker.wait_service("client", 4)
    assert ask(docker, "plain", address, 8) == [dockerd.address(docker, "plain")] * 2
    assert ask(docker, "plain", address, 9) == ["ECONNREFUSED"] * 2
    reach_loopback(docker, "client", 9)
    docker.sh("docker exec client sh -c 'kill $(pidof probe)'")
    engine = docker.sh("docker inspect -f {{.NetworkSettings.SandboxKey}} client")
    docker.until(f'test -z "$(nsenter --net={engine} ss -Hltun)"')


@pytest.mark.security
def test_an_engines_address_does_not_bypass_groups_and_link_gives_the_vip(docker: Machine) -> None:
    group = "-l appswitch.tag.group=1"
    docker.sh(f"{RUN} -d --name closed {group} -l appswitch.ports=8,8/udp {BOX} sh -c 'probe serve 7 & probe serve 8'")
    vip, address = docker.wait_service("closed", 4)[0]["vip"], dockerd.address(docker, "closed")
    assert ask(docker, "client", address, 8)[0] == "EACCES"
    assert ask(docker, "plain", address, 7) == ["ECONNREFUSED"] * 2
    assert ask(docker, "plain", address, 8) == [dockerd.address(docker, "plain")] * 2
    script = "probe ask tcp alias 7; probe ask tcp added 7; echo >>/etc/hosts"
    said = docker.sh(f"{RUN} --rm {group} --link closed:alias --add-host added:{vip} {BOX} sh -c '{script}'")
    assert said.split()[1::2] == [vip, vip]


@pytest.mark.security
def test_a_datagram_from_outside_cannot_pass_for_a_programs(docker: Machine) -> None:
    vip, address = vip_of_client(docker), dockerd.address(docker, "echo")
    docker.sh(f"ip address add {vip} dev lo; ./probe send_from {vip} {address} 7; ip address del {vip}/32 dev lo")
    docker.sh(f"./probe send_from 10.77.0.1 {address} 7")
    docker.until("docker logs echo | grep 10.77.0.1")
    assert vip not in docker.sh("docker logs echo")


@pytest.mark.security
def test_a_policy_holds_at_the_engines_address(docker: Machine) -> None:
    address = dockerd.address(docker, "echo")
    rule = '[[rule]]\nfrom = { outside = true, ip = "10.5.5.5" }\nto = { name = "echo" }\naction = "deny"\n'
    (docker.folder / "policy.toml").write_text(rule)
    docker.sh("appswitch policy apply policy.toml")
    for source in ("10.5.5.5", "10.5.5.6"):
        docker.sh(f"ip address add {source} dev lo; ./probe send_from {source} {address} 7")
    assert "10.5.5.5" not in docker.until("docker logs echo | grep -B9 10.5.5.6")


@pytest.mark.security
def test_isolated_networks_have_no_egress(docker: Machine, hosts: Hosts) -> None:
    outside = f"probe ask tcp {hosts[0].address} 7007"
    docker.sh(f"{RUN} -d --name none -l appswitch.name=none --network none -p 8080:80 {HTTPD}")
    docker.sh("docker network create --internal inner; docker network create outer")
    assert docker.until("curl -s http://127.0.0.1:8080/") == "hello"
    assert docker.sh(f"docker exec none {outside}") == "EACCES"
    inner = f"{RUN} --rm --network inner -l appswitch.name=inner"
    assert docker.sh(f"{inner} {BOX} sh -c '{outside}; wget -qO- none'") == "EACCES\nhello"
    assert docker.sh(f"{RUN} --rm --network outer {BOX} {outside}")[0].isdigit()


@pytest.mark.security
def test_the_engines_firewall_applies_to_outgoing_traffic(docker: Machine, hosts: Hosts) -> None:
    far = hosts[1]
    server = far.start([str(PROBE), "serve", "9"], "outside", MYSELF)
    wait_until(lambda: ask(docker, "client", far.address, 9) == [hosts[0].address] * 2, docker.logs)
    rule = f"DOCKER-USER -d {far.address} -j REJECT"
    docker.sh(f"sysctl -qw net.ipv4.icmp_ratelimit=0; iptables -I {rule}")
    try:
        assert ask(docker, "client", far.address, 9) == ask(docker, "plain", far.address, 9) == ["ECONNREFUSED"] * 2
    finally:
        docker.sh(f"iptables -D {rule}")
        server.stop()


@pytest.mark.extended
def test_dns_goes_to_the_engines_servers_from_the_engines_network(docker: Machine, hosts: Hosts) -> None:
    for address in ("127.0.0.1", hosts[0].address):
        docker.sh(f"./probe resolver {address} &>/dev/null & echo $! >>resolvers")
        docker.until(f"ss -Hlun | grep {address}:53")
    look = f"--rm --dns {hosts[0].address} {BOX} probe look_up"
    try:
        assert docker.sh(f"{RUN} {look} far.test.").startswith("172.")
        assert docker.sh(f"{RUN} --network none {look} far.test.") == "unknown"
        docker.sh("docker network create --subnet 10.99.0.0/24 named")
        docker.sh(f"{PLAIN} -d --network named --ip 10.99.0.9 --name neighbour {BOX}")
        assert docker.sh(f"{RUN} --network named {look} neighbour") == "10.99.0.9"
    finally:
        docker.sh("kill $(cat resolvers)")


@pytest.mark.security
def test_low_ports_take_the_capability_where_the_engine_says_so(docker: Machine) -> None:
    for user, wanted in (("0", "bound"), ("1000", "EACCES")):
        rest = f"--rm --sysctl net.ipv4.ip_unprivileged_port_start=1024 --user {user} {BOX} probe low_port"
        assert docker.sh(f"{RUN} {rest}").split() == docker.sh(f"{PLAIN} {rest}").split() == [wanted] * 2


def test_sysctls_hold_in_the_programs_namespace(docker: Machine) -> None:
    assert docker.sh(f"{RUN} --rm --sysctl net.core.somaxconn=77 {BOX} cat /proc/sys/net/core/somaxconn") == "77"


@pytest.mark.extended
def test_to_and_from_another_host(docker: Machine, hosts: Hosts) -> None:
    other = hosts[1]
    other.up("--join", docker.sh("appswitch token 2>/dev/null"))
    other.run([PROBE, "serve", "7"], name="far")
    docker.wait_service("far", 2)
    other.wait_service("echo", count=2)
    assert ask(docker, "client", "far", 7) == [vip_of_client(docker)] * 2
    assert other.check([PROBE, "ask", "tcp", "echo", "7"], ip="10.1.1.1").stdout.split()[0] == "10.1.1.1"


def pid_of(docker: Machine, role: str) -> int:
    return next((row["pid"] for row in docker.ask("status")["processes"] if row["role"] == role), 0)


@pytest.mark.extended
@pytest.mark.parametrize("event", ["worker", "supervisor", "upgrade"])
def test_containers_survive_replacement_of_the_switchs_processes(docker: Machine, hosts: Hosts, event: str) -> None:
    with hosts[1].namespace.call(lambda: socket.create_connection((hosts[0].address, 7007), DEADLINE)) as held:
        held.send(b"?")
        addresses = held.recv(100)
        old = [str(row["pid"]) for row in docker.ask("status")["processes"] if row["role"].startswith("worker")]
        victims = " ".join(old) if event == "worker" else pid_of(docker, "supervisor")
        docker.sh("appswitch up --upgrade" if event == "upgrade" else f"kill -9 {victims}")
        docker.until(" && ".join(f"! kill -0 {pid}" for pid in old))
        held.send(b"?")
        assert held.recv(100) == addresses
        assert f"{hosts[1].address}:{held.getsockname()[1]}" in docker.sh("appswitch ps --connections")
    reach_loopback(docker, "echo", 7)
    for protocol in PROTOCOLS:
        docker.until(f"./probe ask {protocol} {hosts[0].address} 7007 | grep ^10.77")


@pytest.mark.extended
@pytest.mark.parametrize("own_port", [0, 5004])
def test_a_stream_to_a_container_outlasts_the_relay(docker: Machine, hosts: Hosts, own_port: int) -> None:
    name = f"viewer{own_port}"
    with hosts[1].namespace.call(lambda: socket.socket(type=socket.SOCK_DGRAM)) as server:
        server.settimeout(DEADLINE)
        server.bind((hosts[1].address, 0))
        docker.sh(
            f"{RUN} -d --name {name} {BOX} probe subscribe {hosts[1].address} {server.getsockname()[1]} {own_port}"
        )
        server.connect(server.recvfrom(100)[1])  # so that an ICMP error fails the next call
        for _ in range(5):
            server.send(b"echo")
            assert server.recv(100) == b"echo"
        relay = pid_of(docker, "relay")
        docker.sh(f"kill -9 {relay}")
        docker.until(f"! kill -0 {relay}")
        server.send(b"echo")
        assert server.recv(100) == b"echo"
    docker.sh(f"docker rm -f {name}")


@pytest.mark.extended
def test_containers_outlive_dockerd(docker: Machine) -> None:
    dockerd.stop(docker)
    said = docker.sh("appswitch run --ip 10.2.2.2 -- ./probe ask tcp echo 7")
    dockerd.start(docker)
    docker.until("docker version")
    assert said.startswith("10.2.2.2")
    reach_loopback(docker, "echo", 7)


@pytest.mark.extended
def test_an_engine_that_is_up_before_the_switch(engines: None) -> None:
    with Machine() as docker:
        docker.up()
        dockerd.set_up(docker)
        docker.sh(f"{RUN} -d --name web --restart always --stop-signal KILL {HTTPD}; appswitch down --force")
        docker.install("docker", "--wait 0")
        assert "appswitch: no switch is up" in docker.refusal(f"{RUN} --rm {BOX} true")
        docker.up()
        docker.wait_service("web")  # adopted
        docker.sh("docker exec web true")
        reach = "appswitch run -- bash -c ': </dev/tcp/web/80'"
        docker.sh(f"{reach} && appswitch down --force && rm -r ${{APPSWITCH_RUN_DIR:-/run/appswitch}}.standby")
        docker.up()  # cannot adopt it, so kills it, and the engine restarts it
        docker.wait_service("web")
        assert docker.sh("docker inspect -f '{{.RestartCount}}' web").strip() == "1"
        docker.install("docker", "--wait 80")
        dockerd.stop(docker)
        docker.until("appswitch down")
        dockerd.start(docker)
        docker.until("grep -aqs 'appswitch-run[c].*create' /proc/[0-9]*/cmdline")
        docker.up()
        docker.wait_service("web")
