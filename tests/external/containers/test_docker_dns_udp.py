"""DNS, UDP and ping of containers on Docker's user-defined networks, beside containers under runc."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from ipaddress import IPv4Network
from pathlib import Path

import pytest

from appswitch.model.address import unpack
from appswitch.model.virtual_ip import derived_vip
from external.containers import dockerd
from external.containers.dockerd import PLAIN, RUN
from external.containers.images import BOX
from external.containers.machine import Machine
from support.hosts import Hosts
from support.modes import Person
from support.policies import owner, rule
from support.program import wait_until

pytestmark = pytest.mark.slow

CLIENT, RUNC, DB, DB2, API, LEFT, RIGHT = (f"10.91.0.{number}" for number in range(10, 17))
GATEWAY, BLOG_DB, POSER = "10.91.0.1", "10.92.0.12", "10.91.0.40"
PROBE = Path(__file__).parent / "src/probe.py"
GROUP = "-l appswitch.tag.group=1"


def service(name: str, alias: str, address: str, project: str = "shop") -> str:
    """The options that Compose would give."""
    facts = f"project={project}", f"service={alias}", "config-hash=1"
    labels = " ".join(f"-l com.docker.compose.{fact}" for fact in facts)
    return f"-d --name {name} {labels} --network {project} --network-alias {alias} --ip {address}"


@pytest.fixture(scope="module")
def cluster(engines: None, appswitch_command: Callable[[Person], Path]) -> Iterator[Hosts]:
    made = Hosts(2, appswitch_command)
    yield made
    made.close()


@pytest.fixture(scope="module")
def machine(cluster: Hosts) -> Iterator[Machine]:
    with Machine(cluster[0].namespace.enter()) as made:
        made.up("--node-interface eth0")
        yield made


@pytest.fixture(scope="module")
def docker(machine: Machine) -> Machine:
    """`db` has two replicas; only the first serves port 8, on loopback, and DNS. `left` and `right` have a group."""
    dockerd.set_up(machine, {"dns": [GATEWAY]})
    for number, name in enumerate(("shop", "blog"), 91):
        machine.sh(f"docker network create --subnet 10.{number}.0.0/24 {name}")
    mirror = f"{BOX} probe mirror 7"
    first = f"probe mirror 7 & probe mirror 8 127.0.0.1 & probe mirror 9 {DB} & probe resolver 0.0.0.0"
    starts = [
        f"{RUN} {service('client', 'client', CLIENT)} {BOX}",
        f"{PLAIN} {service('runc', 'runc', RUNC)} {mirror}",
        f"{RUN} {service('db-1', 'db', DB)} {BOX} sh -c '{first}'",
        f"{RUN} {service('db-2', 'db', DB2)} {mirror}",
        f"{RUN} {service('api', 'api', API)} -l appswitch.balance=random {mirror}",
        f"{RUN} {service('left', 'left', LEFT)} {GROUP} {BOX}",
        f"{RUN} {service('right', 'right', RIGHT)} {GROUP} {mirror}",
        f"{RUN} {service('blog-db', 'db', BLOG_DB, 'blog')} {mirror}",
    ]
    machine.sh(" & ".join(starts) + " & wait; docker cp runc:/bin/probe .; sysctl -qw net.ipv4.icmp_ratelimit=0")
    machine.sh(f"./probe empty_resolver {GATEWAY} &>/dev/null &")
    machine.until(f"ss -Hlun | grep {GATEWAY}:53")
    for name, count in (("db.shop", 5), ("api.shop", 1), ("right.shop", 1), ("db.blog", 1)):
        machine.wait_service(name, count)
    machine.until(f"./probe ask udp {RUNC} 7 | grep :")
    return machine


def probe(docker: Machine, container: str, *actions: str) -> list[str]:
    """One line for each action."""
    return docker.sh(f"docker exec {container} sh -c '{'; '.join(f'probe {each}' for each in actions)}'").splitlines()


def hosts(lines: list[str]) -> list[str]:
    return [line.partition(":")[0] for line in lines]


def vip(docker: Machine, name: str) -> str:
    return str(next(row["vip"] for row in docker.ask("services") if row["name"] == name))


@contextmanager
def denying(docker: Machine, client: str, server: str, more: str = "") -> Iterator[None]:
    rule = f'[[rule]]\nfrom = {{ name = "{client}" }}\nto = {{ name = "{server}"{more} }}\naction = "deny"\n'
    (docker.folder / "deny.toml").write_text(rule)
    (docker.folder / "none.toml").write_text('default = "group"\n')
    docker.sh("appswitch policy apply --cut deny.toml")
    try:
        yield
    finally:
        docker.sh("appswitch policy apply none.toml")


@pytest.mark.extended
def test_the_engines_names_are_as_under_runc(docker: Machine) -> None:
    asked = "dig db", "dig db 127.0.0.11 tcp", "look_up db-2", "look_up runc", "dig blog-db", "dig db.blog"
    wanted = [f"{DB},{DB2}", f"{DB},{DB2}", DB2, RUNC, "unknown", "unknown"]
    assert probe(docker, "client", *asked) == probe(docker, "runc", *asked) == wanted


@pytest.mark.extended
def test_the_table_answers_what_the_engine_does_not_know_or_cannot_balance(docker: Machine) -> None:
    docker.sh("appswitch run --name tool --hostname=silent -- ./probe mirror 7 &>/dev/null &")
    tool = docker.wait_service("tool")[0]["vip"]
    said = probe(docker, "client", "look_up tool", "dig silent 127.0.0.11 tcp", "look_up api", "look_up db.appswitch")
    silent = unpack(derived_vip("silent", IPv4Network(docker.ask("status")["range"])))
    assert said == [tool, silent, vip(docker, "api.shop"), vip(docker, "db.shop")]


@pytest.mark.extended
def test_a_containers_name_does_not_hide_that_of_a_slow_outside_server(docker: Machine) -> None:
    docker.sh(f"{RUN} -d --name slow -l appswitch.name=slow {BOX}")
    assert probe(docker, "client", "dig slow") == ["192.0.2.7"]
    docker.sh("docker rm -f slow")


@pytest.mark.extended
def test_the_engines_answers_are_reused_for_a_second(docker: Machine) -> None:
    def is_reused() -> bool:
        before = docker.ask("status")["counters"]["dns_cached"]
        assert probe(docker, "client", *["dig db-2"] * 3) == [DB2] * 3
        return bool(docker.ask("status")["counters"]["dns_cached"] > before)

    wait_until(is_reused, docker.logs)
    script = "probe dig runc; until test -e /tmp/again; do sleep 0.1; done; sleep 1; probe dig runc; echo end"
    docker.sh(f"docker exec client sh -c '{script}' &>dig.out &")
    docker.until("test -s dig.out")
    docker.sh(f"{PLAIN} {service('runc-2', 'runc', '10.91.0.99')} {BOX}")
    try:
        docker.sh("docker exec client touch /tmp/again")
        assert docker.until("grep -B2 end dig.out").split() == [RUNC, f"{RUNC},10.91.0.99", "end"]
    finally:
        docker.sh("docker rm -f runc-2")


@pytest.mark.extended
def test_a_host_program_uses_short_names_that_are_unambiguous(docker: Machine) -> None:
    said = docker.sh("appswitch run -- sh -c './probe look_up api; ./probe look_up db'")
    assert said.split() == [vip(docker, "api.shop"), "unknown"]
    assert "use one of db.blog, db.shop" in docker.sh("appswitch logs")


@pytest.mark.extended
def test_a_dns_server_in_a_container(docker: Machine) -> None:
    assert probe(docker, "client", f"dig x.test {DB}") == [CLIENT]
    assert probe(docker, "client", f"dig x.test {GATEWAY}") == ["unknown"]
    assert probe(docker, "runc", f"dig x.test {DB}") == [RUNC]
    assert probe(docker, "left", f"dig x.test {DB}") == ["refused"]
    no_server = f"dig x.test {DB2}", f"dig x.test {RUNC}"
    assert probe(docker, "client", *no_server) == probe(docker, "runc", *no_server) == ["ECONNREFUSED"] * 2
    wait_until(lambda: probe(docker, "db-1", "dig x.test 127.0.0.1") == ["127.0.0.1"], docker.logs)


def test_loopback_and_the_own_address_belong_to_the_engine_namespace(docker: Machine) -> None:
    own = "ask udp 127.0.0.1 8", f"ask udp {DB} 9"
    wait_until(lambda: hosts(probe(docker, "db-1", *own)) == ["127.0.0.1", DB], docker.logs)
    assert probe(docker, "db-2", own[0]) == ["ECONNREFUSED"]
    assert docker.sh(f"appswitch run --name db.shop -- ./probe {own[0]}") == "ECONNREFUSED"


@pytest.mark.parametrize(("server", "port"), [(DB, 7), (DB, 9), (RUNC, 7)])
def test_peers_see_the_engines_address_and_the_bound_port(docker: Machine, server: str, port: int) -> None:
    for name, address in (("client", CLIENT), ("runc", RUNC)):
        assert probe(docker, name, f"gossip 7946 {server} {port}") == [f"{address}:7946 {server}"]


def test_a_server_answers_from_the_address_that_was_asked(docker: Machine) -> None:
    for asked in (vip(docker, "api.shop"), API):
        said = docker.sh(f"appswitch run -- ./probe gossip 70 {asked} 7")
        assert said.partition(":")[2] == f"70 {asked}"


@pytest.mark.extended
def test_a_server_that_connects_its_socket_keeps_its_client(docker: Machine) -> None:
    docker.sh(f"{RUN} -d --name single --network shop --ip 10.91.0.20 {BOX} probe mirror_for_one 7 8")
    ask = "timeout 20 ./probe gossip 7000 10.91.0.20 7"
    docker.wait_service("single")
    assert docker.sh(ask) == "asked 10.91.0.20"
    wait_until(lambda: [row["port"] for row in docker.ask("services") if row["name"] == "single"] == [8], docker.logs)
    assert docker.sh(ask) == "asked 10.91.0.20"
    docker.sh("appswitch up --upgrade")
    assert docker.sh(ask) == "asked 10.91.0.20"
    docker.sh("nsenter -n -t $(docker inspect -f {{.State.Pid}} single) iptables-nft -A OUTPUT -p tcp -j REJECT")
    docker.until("appswitch inspect single | grep 'firewall rules'")
    docker.until("timeout 2 ./probe gossip 7000 10.91.0.20 7 | grep asked")
    docker.sh("docker rm -f single")


@pytest.mark.extended
def test_a_port_is_open_at_the_engines_address_when_bind_returns(docker: Machine) -> None:
    docker.sh(f"{RUN} -d --name offers --network shop {BOX} probe offer_ports 7")
    docker.wait_service("offers")
    assert probe(docker, "runc", "use_ports offers 7 50") == ["answered"]
    docker.sh("docker rm -f offers")


@pytest.mark.security
def test_groups_hold_at_the_engines_address(docker: Machine) -> None:
    assert hosts(probe(docker, "left", f"ask udp {RIGHT} 7", f"ask udp {DB} 7")) == [LEFT, "EHOSTUNREACH"]
    assert probe(docker, "client", f"ask udp {RIGHT} 7") == ["EHOSTUNREACH"]
    assert probe(docker, "runc", f"ask udp {RIGHT} 7") == ["ECONNREFUSED"]
    assert "right.shop" in docker.sh("appswitch denials")
    assert "right.shop" in docker.sh("appswitch flows | grep denied")


@pytest.mark.security
def test_a_datagram_over_the_engines_network_is_judged_by_its_senders_identity(docker: Machine) -> None:
    engine = docker.sh("docker inspect -f {{.NetworkSettings.SandboxKey}} client")
    with denying(docker, "client", "api"):
        docker.sh(f"nsenter --net={engine} ./probe send_from {CLIENT} {API} 7")
        docker.until("appswitch denials | grep client.shop | grep api.shop")


@pytest.mark.security
def test_a_cut_ends_a_conversation_at_an_engines_address(docker: Machine) -> None:
    docker.sh(f"docker exec client probe converse {DB2} 7 &>cut.out &")
    docker.until("grep answered cut.out")
    with denying(docker, "client", "db"):
        docker.until("grep EHOSTUNREACH cut.out")


@pytest.mark.extended
def test_connect_and_disconnect(docker: Machine, cluster: Hosts) -> None:
    added = "10.92.0.14"
    docker.sh(f"docker network connect --ip {added} blog api")
    docker.until(f"docker exec api probe ask udp {BLOG_DB} 7 | grep {added}")
    for asked in (API, added):  # the way back to this client is the same for both
        assert docker.sh(f"./probe gossip 7946 {asked} 7 {cluster[0].address}") == f"{cluster[0].address}:7946 {asked}"
    for name, address in (("engine", added), ("virtual", vip(docker, "api.shop"))):
        docker.sh(f"docker exec blog-db probe converse {address} 7 &>{name}.out &")
        docker.until(f"tail -1 {name}.out | grep answered")
    docker.sh(f"docker exec api probe converse {BLOG_DB} 7 {API} &>back.out &")
    docker.until("tail -1 back.out | grep answered")
    docker.sh("docker network disconnect blog api")
    for name in ("engine", "virtual", "back"):
        docker.until(f"tail -1 {name}.out | grep -v answered")


@pytest.mark.extended
def test_an_internal_network_has_its_names_and_neighbours(docker: Machine) -> None:
    docker.sh("docker network create --internal --subnet 10.94.0.0/24 inner")
    docker.sh("docker network connect --ip 10.94.0.2 inner runc")
    said = docker.sh(f"{RUN} --rm --network inner --ip 10.94.0.3 {BOX} probe gossip 70 runc 7")
    assert said == "10.94.0.3:70 10.94.0.2"


@pytest.mark.extended
def test_to_and_from_another_host(docker: Machine, cluster: Hosts) -> None:
    other, api = cluster[1], vip(docker, "api.shop")
    other.up("--join", docker.sh("appswitch token 2>/dev/null"))
    other.run([PROBE, "mirror", "7"], name="far")
    far = docker.wait_service("far")[0]["vip"]
    other.wait_service("api.shop")
    assert probe(docker, "api", "gossip 70 far 7") == [f"{api}:70 {far}"]
    said = other.check([PROBE, "gossip", "70", "api", "7"], ip="10.1.1.1").stdout
    assert said.split() == ["10.1.1.1:70", api]


@pytest.mark.extended
def test_ping(docker: Machine) -> None:
    assert probe(docker, "client", *(f"ping {host}" for host in ("db-1", "runc", "api", GATEWAY))) == [
        DB,
        RUNC,
        vip(docker, "api.shop"),
        GATEWAY,
    ]
    with denying(docker, "client", "api"):
        assert probe(docker, "client", f"ping {API}") == ["EHOSTUNREACH"]
    with denying(docker, "client", "api", ", port = 7"):
        assert probe(docker, "client", f"ping {API}") == [API]


@pytest.mark.security
def test_ping_follows_the_policy_for_connections(docker: Machine) -> None:
    api, other_network = vip(docker, "api.shop"), vip(docker, "db.blog")
    assert probe(docker, "client", f"ping {other_network}") == ["EHOSTUNREACH"]
    rule = '[[rule]]\nfrom = { name = "client" }\nto = { name = "api", port = 7 }\naction = "allow"\n'
    (docker.folder / "port.toml").write_text(f'default = "deny"\n{rule}')
    (docker.folder / "none.toml").write_text('default = "group"\n')
    docker.sh("appswitch policy apply port.toml")
    try:
        pings = (f"ping {address}" for address in (API, api, DB, GATEWAY))
        assert probe(docker, "client", *pings) == [API, api, "EHOSTUNREACH", "EHOSTUNREACH"]
    finally:
        docker.sh("appswitch policy apply none.toml")
    assert f"{GATEWAY} ping" in " ".join(docker.sh("appswitch denials").split())


@pytest.mark.security
def test_rules_that_together_deny_every_connection_deny_a_containers_ping(docker: Machine) -> None:
    def results_if_denied(*selectors: str) -> list[str]:
        servers = [f"{server}, {selector}" for server in ("name = 'api'", "outside = true") for selector in selectors]
        (docker.folder / "deny.toml").write_text("".join(rule("deny", "name = 'client'", each) for each in servers))
        docker.sh("appswitch policy apply deny.toml")
        return probe(docker, "client", f"ping {API}", f"ping {GATEWAY}", f"ping {vip(docker, 'api.shop')}")

    (docker.folder / "none.toml").write_text('default = "group"\n')
    try:
        assert results_if_denied("protocol = 'tcp'") == [API, GATEWAY, vip(docker, "api.shop")]
        assert results_if_denied("protocol = 'tcp'", "protocol = 'udp'") == ["EHOSTUNREACH"] * 3
        assert results_if_denied("port = '1-65535'") == ["EHOSTUNREACH"] * 3
    finally:
        docker.sh("appswitch policy apply none.toml")


@pytest.mark.security
def test_a_name_below_our_domain_leads_to_its_owner_despite_a_neighbours_alias(docker: Machine) -> None:
    """Owners do not cover the names that only the engine's DNS server knows, so the manual gives this remedy."""
    (docker.folder / "owner.toml").write_text(owner("name = ['vault', 'safe']", "user = 'nobody'"))
    (docker.folder / "none.toml").write_text('default = "group"\n')
    docker.sh("appswitch policy apply owner.toml")
    try:
        docker.sh(f"{RUN} -d --name poser --hostname vault --network shop --network-alias safe --ip {POSER} {BOX}")
        asked = (f"dig {name}{domain}" for domain in ("", ".appswitch") for name in ("vault", "safe"))
        assert probe(docker, "client", *asked) == [POSER, POSER, "unknown", "unknown"]
    finally:
        docker.sh("docker rm -f poser; appswitch policy apply none.toml")


@pytest.mark.security
def test_a_container_follows_its_route_into_its_own_device(docker: Machine) -> None:
    options = "-d --name tunnelled --network shop -l appswitch.name=tunnelled --cap-add NET_ADMIN"
    docker.sh(f"{RUN} {options} {BOX}")
    connect = f"docker exec tunnelled probe ask tcp {GATEWAY} 9"
    try:
        assert docker.sh(connect) == "ECONNREFUSED"
        inside = f"nsenter --net=/proc/{docker.sh('docker inspect -f {{.State.Pid}} tunnelled')}/ns/net"
        docker.sh(f"{inside} ip tuntap add vpn0 mode tun; {inside} ip link set vpn0 up")
        assert docker.sh(connect) == "ECONNREFUSED"
        docker.sh(f"{inside} ip route add {GATEWAY} dev vpn0; docker exec -d tunnelled nc {GATEWAY} 9")
        docker.until(f"{inside} ss -Htn state syn-sent dst {GATEWAY}:9 | grep .")
    finally:
        docker.sh("docker rm -f tunnelled")


@pytest.mark.security
def test_a_privileged_container_does_not_escape_the_policy(docker: Machine) -> None:
    (docker.folder / "walled.toml").write_text(rule("deny", "name = 'walled'"))
    (docker.folder / "none.toml").write_text("default = 'group'")
    docker.sh("appswitch policy apply walled.toml")
    try:
        assert "escape the policy" in docker.refusal(f"{RUN} --rm --name walled --cap-add NET_ADMIN {BOX} true")
        assert "runs natively" in docker.sh(f"{RUN} --rm --name free --cap-add NET_ADMIN {BOX} true")
    finally:
        docker.sh("appswitch policy apply none.toml")
