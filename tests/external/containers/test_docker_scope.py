"""Projects, networks and loopback keep containers apart as they do under runc; an engine's address passes policy."""

import json
import shlex
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from external.containers import dockerd
from external.containers.dockerd import RUN, address
from external.containers.images import BOX
from external.containers.machine import Machine
from support.hosts import Hosts
from support.modes import MYSELF, Person
from support.program import wait_until
from support.released import Versions

pytestmark = [pytest.mark.slow, pytest.mark.starts_first]

PROBE = Path(__file__).parent / "src/probe.py"
SERVE = f"{BOX} probe serve 7"
SERVE_AND_ECHO = f"{BOX} sh -c 'nc -ll -p 8 -e cat & exec probe serve 7'"


def service(project: str, name: str, number: int = 1) -> str:
    """The options that Compose would give."""
    labels = (f"project={project}", f"service={name}", "config-hash=1")
    return f"--name {project}-{name}-{number} --network-alias {name} " + " ".join(
        f"-l com.docker.compose.{label}" for label in labels
    )


def serving(text: str, place: str = "80") -> str:
    return f"{BOX} sh -c 'echo {text} >/tmp/index.html; exec httpd -f -h /tmp -p {place}'"


def get(docker: Machine, container: str, *hosts: str) -> list[str]:
    """Each page, or the last words of the error."""
    script = "; ".join(f"wget -qO- http://{host}/ 2>&1 | sed 's/.*: //'" for host in hosts)
    return docker.sh(f"docker exec {container} sh -c {shlex.quote(script)}").splitlines()


def ask(docker: Machine, container: str, host: str) -> list[str]:
    """The client's and the server's address as the server sees them, or the error."""
    return docker.sh(f"docker exec {container} probe ask tcp {host} 7").split()


def apply_policy(docker: Machine, text: str, options: str = "") -> str:
    (docker.folder / "policy.toml").write_text(text)
    return docker.sh(f"appswitch policy apply {options} policy.toml")


def in_engine_namespace(docker: Machine, container: str) -> str:
    return "nsenter --net=" + docker.sh("docker inspect -f {{.NetworkSettings.SandboxKey}} " + container)


def tags(docker: Machine, name: str) -> list[str]:
    return next([*row["tags"], *row["engine_tags"]] for row in docker.ask("ps") if row["name"] == name)


@pytest.fixture(scope="module")
def hosts(engines: None, appswitch_command: Callable[[Person], Path]) -> Iterator[Hosts]:
    made = Hosts(2, appswitch_command)
    yield made
    made.close()


@pytest.fixture(scope="module")
def docker(hosts: Hosts) -> Iterator[Machine]:
    """The project `shop` has `proxy` on the network `front`, `db` on the internal `back`, and `app` on both."""
    with Machine(hosts[0].namespace.enter()) as machine:
        machine.up("--node-interface eth0")
        dockerd.set_up(machine, {"live-restore": True})
        machine.sh(
            "docker network create front; docker network create --internal back; docker network create blog; "
            f"{RUN} -d --network front {service('shop', 'proxy')} {BOX}; "
            f"{RUN} -d --network back {service('shop', 'db')} --network-alias store {SERVE}; "
            f"{RUN.replace('run', 'create', 1)} --network front {service('shop', 'app')} {SERVE_AND_ECHO}; "
            "docker network connect --alias app back shop-app-1; docker start shop-app-1; "
            "docker cp shop-app-1:/bin/probe ."
        )
        machine.wait_service("db.shop", 2)
        machine.wait_service("app.shop", 3)
        yield machine


@pytest.fixture
def policy(docker: Machine) -> Iterator[Callable[..., str]]:
    yield lambda *words: apply_policy(docker, *words)
    apply_policy(docker, 'default = "group"')


@pytest.mark.extended
def test_members_of_a_network_connect_directly_and_see_their_engines_addresses(docker: Machine) -> None:
    back = docker.sh("docker inspect -f {{.NetworkSettings.Networks.back.IPAddress}} shop-app-1")
    before = docker.ask("status")["counters"]["egress"]
    for name in ("db", "store", "shop-db-1"):
        assert ask(docker, "shop-app-1", name) == [back, address(docker, "shop-db-1")]
    assert docker.ask("status")["counters"]["egress"] == before
    assert tags(docker, "db.shop") == ["compose.project=shop", "engine.access=internal", "engine.network=back"]


@pytest.mark.extended
def test_an_injected_fault_finds_a_container_by_its_name_at_its_engines_address(docker: Machine) -> None:
    reached = ask(docker, "shop-app-1", "db")
    try:
        docker.sh("appswitch fault add --from app --to db:7 --refuse --first 2")
        docker.sh("appswitch fault add --to db.shop --connect-delay 10ms --first 1")
        docker.sh("appswitch fault add --to db --dns-fail --first 1")
        actions = ["look_up db", f"ask tcp {reached[1]} 7", f"ask udp {reached[1]} 7", "ask tcp store 7"]
        script = "; ".join(f"probe {action}" for action in actions)
        output = docker.sh(f"docker exec shop-app-1 sh -c '{script}'")
        assert output.split() == ["unknown", "ECONNREFUSED", "ECONNREFUSED", *reached]
    finally:
        cleared = json.loads(docker.sh("appswitch fault clear -o json"))
    assert [row["hits"] for row in cleared] == [2, 1, 1]


@pytest.mark.security
def test_no_name_or_address_leads_to_another_network(docker: Machine) -> None:
    vip = docker.wait_service("db.shop", 2)[0]["vip"]
    docker.sh(f"{RUN} -d --name outsider {BOX}")
    for client in ("shop-proxy-1", "outsider"):
        assert ask(docker, client, vip) == ["EACCES"]
    assert docker.sh("docker exec shop-proxy-1 probe look_up db") == "unknown"
    assert "share no network" in docker.sh(f"appswitch resolve {vip}:7 --as proxy", 1)
    docker.sh("iptables -I DOCKER-USER -j REJECT")  # Docker would drop it
    try:
        assert ask(docker, "shop-proxy-1", address(docker, "shop-db-1")) == ["ECONNREFUSED"]
    finally:
        docker.sh("iptables -D DOCKER-USER -j REJECT")


@pytest.mark.security
def test_a_network_without_communication_between_containers_has_no_shortcut(docker: Machine) -> None:
    docker.sh("docker network create -o com.docker.network.bridge.enable_icc=false quiet")
    docker.sh(f"{RUN} -d --network quiet --name silent {SERVE}; {RUN} -d --network quiet --name mute {BOX}")
    assert ask(docker, "mute", docker.wait_service("silent", 2)[0]["vip"]) == ["EACCES"]
    found = json.loads(docker.sh(f"appswitch resolve {address(docker, 'silent')}:7 --as mute -o json"))
    assert "if its engine's network lets it through" in found["ports"][0]["rule"]


@pytest.mark.security
def test_an_internal_network_reaches_no_program_but_programs_reach_it(docker: Machine) -> None:
    docker.sh("appswitch run --name site --ip 10.9.9.9 -- ./probe serve 7 &")
    docker.wait_service("site", 2)
    assert ask(docker, "shop-db-1", "10.9.9.9") == ["EACCES"]
    assert ask(docker, "shop-proxy-1", "site")[1] == "10.9.9.9"
    assert docker.sh("appswitch run --ip 10.1.1.1 -- ./probe ask tcp db 7").split()[0] == "10.1.1.1"


@pytest.mark.extended
def test_two_projects_each_have_their_db(docker: Machine) -> None:
    docker.sh(f"{RUN} -d --network blog {service('blog', 'db')} {SERVE}")
    docker.wait_service("db.blog", 2)
    try:
        assert ask(docker, "blog-db-1", "db")[1] == address(docker, "blog-db-1")
        assert ask(docker, "shop-app-1", "db")[1] == address(docker, "shop-db-1")
        assert docker.sh("appswitch run -- ./probe look_up db") == "unknown"
        assert "write one of db.blog, db.shop" in docker.refusal("appswitch drain db")
    finally:
        docker.sh("docker rm -f blog-db-1")
    assert "db.shop" in docker.until("appswitch inspect db")


def test_no_label_or_command_sets_the_tags_of_the_engine(docker: Machine) -> None:
    said = docker.refusal(f"{RUN} --rm -l appswitch.tag.engine.network=back {BOX} true")
    assert "appswitch.tag.engine.network is set by AppSwitch" in said
    assert "choose another key" in docker.refusal("appswitch tag proxy compose.project=blog")


@pytest.mark.security
def test_policy_and_groups_hold_under_every_name(docker: Machine, policy: Callable[..., str]) -> None:
    names = ("db", "store", "db.shop", address(docker, "shop-db-1"))
    policy('rule = [{ from = { name = "app" }, to = { name = "db" }, action = "deny" }]')
    assert [ask(docker, "shop-app-1", name) for name in names] == [["EACCES"]] * 4
    policy('default = "group"')
    docker.sh("appswitch tag db group=secret")
    try:
        assert ask(docker, "shop-app-1", "store") == ["EACCES"]
        assert docker.sh(f"appswitch run -- ./probe ask tcp {names[-1]} 7") == "EACCES"
        for protocol in ("tcp", "udp"):
            assert docker.sh(f"./probe ask {protocol} {names[-1]} 7") == "ECONNREFUSED"
        docker.sh("appswitch tag app group=secret")
        assert len(ask(docker, "shop-app-1", "store")) == 2
    finally:
        docker.sh("appswitch tag db group-; appswitch tag app group-")
    for protocol in ("tcp", "udp"):
        docker.until(f"./probe ask {protocol} {names[-1]} 7 | grep ^172")
    assert "allowed" in docker.sh("appswitch policy test app db:7")


@pytest.mark.security
def test_a_container_that_comes_over_the_engines_network_has_its_identity(
    docker: Machine, policy: Callable[..., str]
) -> None:
    """A process in its engine's namespace is not trapped, so only the server can judge it."""
    front = docker.sh("docker inspect -f {{.NetworkSettings.Networks.front.IPAddress}} shop-app-1")
    native = f"{in_engine_namespace(docker, 'shop-proxy-1')} ./probe ask tcp {front} 7"
    policy('default = "deny"\nrule = [{ from = { name = "proxy" }, to = { name = "app" }, action = "allow" }]')
    assert docker.sh(native).split()[0] == address(docker, "shop-proxy-1")
    policy('rule = [{ from = { name = "proxy" }, to = { name = "app" }, action = "deny" }]')
    assert docker.sh(native) in ("ECONNRESET", "EPIPE")


def hold(docker: Machine, container: str, host: str) -> None:
    """Open a connection. When it ends, the container has the file /tmp/ended."""
    script = f"rm -f /tmp/ended; (echo x; sleep inf) | (nc {host} 8 >/tmp/held; : >/tmp/ended)"
    docker.sh(f"docker exec -d {container} sh -c '{script}'")
    docker.until(f"docker exec {container} grep . /tmp/held")


@pytest.mark.security
def test_a_cut_judges_connections_to_engines_addresses(docker: Machine, policy: Callable[..., str]) -> None:
    hold(docker, "shop-proxy-1", "app")
    front = docker.sh("docker inspect -f {{.NetworkSettings.Networks.front.IPAddress}} shop-app-1")
    docker.sh(f"(echo x; sleep inf) | {in_engine_namespace(docker, 'shop-proxy-1')} busybox nc {front} 8 >routed &")
    docker.until("grep x routed")
    allow = 'default = "deny"\nrule = [{ from = { name = "proxy" }, to = { name = "app" }, action = "allow" }]'
    policy(allow, "--cut")
    assert "that were cut: 0" in docker.sh("grep 'were cut' $APPSWITCH_RUN_DIR/switch.log")
    policy('default = "deny"', "--cut")
    docker.until("docker exec shop-proxy-1 test -e /tmp/ended")


@pytest.mark.security
def test_disconnect_ends_connections_and_connect_brings_the_network_back(docker: Machine) -> None:
    vip = docker.wait_service("app.shop", 3)[0]["vip"]
    docker.sh(f"{RUN} -d --network front --name guest {BOX}")
    hold(docker, "guest", "app")
    docker.sh("docker network disconnect front guest")
    docker.until("docker exec guest test -e /tmp/ended")
    assert ask(docker, "guest", vip) == ["EACCES"]
    docker.sh("docker network connect back guest")
    wait_until(lambda: "engine.network=back" in tags(docker, "guest"), docker.logs)
    assert ask(docker, "guest", "db") == [address(docker, "guest"), address(docker, "shop-db-1")]
    assert address(docker, "guest") in docker.sh("docker exec guest ip -o address")


@pytest.mark.extended
@pytest.mark.parametrize("names", ["scoped", "flat"])
def test_replicas_have_their_own_loopback_and_hostname(docker: Machine, hosts: Hosts, names: str) -> None:
    docker.install("docker", f"--wait 80 --names {names}")
    try:
        for number in (1, 2):
            script = f"echo {number} >/tmp/index.html; httpd -h /tmp -p 127.0.0.1:81; exec httpd -f -h /tmp"
            docker.sh(f"{RUN} -d --network blog {service(names, 'web', number)} {BOX} sh -c '{script}'")
    finally:
        docker.install("docker", "--wait 80 --names scoped")
    name = "web.scoped" if names == "scoped" else "web"
    vip = docker.wait_service(name, 4)[0]["vip"]
    assert get(docker, f"{names}-web-2", *["localhost", "127.0.0.1:81", "$HOSTNAME"] * 2) == ["2"] * 6
    assert sorted(get(docker, f"{names}-web-2", vip, vip)) == ["1", "2"]
    assert docker.sh(f"appswitch run --name {name} -- ./probe ask tcp 127.0.0.1 81") == "ECONNREFUSED"
    docker.sh(f"docker rm -f {names}-web-1 {names}-web-2")


@pytest.mark.extended
def test_a_container_of_the_default_bridge_finds_the_aliases_of_a_network_that_it_joins(docker: Machine) -> None:
    docker.sh(f"{RUN} -d --name late {BOX}; docker network connect back late")
    wait_until(lambda: "engine.network=back" in tags(docker, "late"), docker.logs)
    assert ask(docker, "late", "store")[1] == address(docker, "shop-db-1")


@pytest.mark.extended
def test_wait_for_parks_a_connect_to_a_service_of_the_project(docker: Machine) -> None:
    waits = "-l appswitch.wait-for=queue -l appswitch.wait-timeout=80"
    docker.sh(f"{RUN} -d --network back {service('shop', 'job')} {waits} {BOX}")
    docker.sh("docker exec shop-job-1 probe ask tcp queue 7 >waited &")
    docker.sh(f"{RUN} -d --network back {service('shop', 'queue')} {BOX}")
    docker.sh(f"docker exec shop-job-1 probe ask tcp {address(docker, 'shop-queue-1')} 7 >waited-by-address &")
    docker.sh("docker exec -d shop-queue-1 sh -c 'sleep 1; exec probe serve 7'")
    assert [len(docker.until(f"grep . {file}").split()) for file in ("waited", "waited-by-address")] == [2, 2]


@pytest.mark.security
def test_flat_and_scoped_projects_do_not_get_each_others_names(docker: Machine) -> None:
    docker.install("docker", "--wait 80 --names flat")
    try:
        docker.sh(f"{RUN} -d --network blog {service('old', 'mail')} {BOX}")
    finally:
        docker.install("docker", "--wait 80 --names scoped")
    assert docker.sh("docker exec shop-proxy-1 probe look_up mail") == "unknown"
    assert docker.sh("docker exec old-mail-1 probe look_up app") == "unknown"
    assert docker.sh("docker exec old-mail-1 probe look_up app.shop").startswith("100.")


@pytest.mark.extended
def test_an_explicit_address_shares_loopback(docker: Machine) -> None:
    docker.sh(f"{RUN} -d --name one -l appswitch.ip=10.3.3.3 {serving('one', '127.0.0.1:80')}")
    docker.wait_service("one")
    assert docker.sh(f"{RUN} --rm -l appswitch.ip=10.3.3.3 {BOX} wget -qO- http://127.0.0.1/") == "one"


@pytest.mark.extended
def test_open_and_link_are_labels(docker: Machine) -> None:
    server = serving("opened", "127.0.0.1:80")
    docker.sh(f"{RUN} -d --network front --name opened -l appswitch.open=8099:80 {server}")
    [row] = docker.wait_service("opened")
    assert docker.sh("curl -sS --noproxy '*' http://opened.localhost:8099/") == "opened"
    # The engine knows a container of each alias's name.
    for target, expected in (("opened", row["vip"]), ("missing", "unknown")):
        labels = f"--network-alias other -l appswitch.link=other={target}"
        assert docker.sh(f"{RUN} --rm --network front {labels} {BOX} probe look_up other") == expected


@pytest.mark.extended
def test_the_engines_address_can_be_bound(docker: Machine) -> None:
    docker.sh(f"{RUN} -d --network front --name bound {BOX} sh -c 'exec probe serve 7 $(hostname -i)'")
    docker.wait_service("bound", 2)
    own = address(docker, "bound")
    assert ask(docker, "shop-proxy-1", "bound")[1] == own
    assert docker.sh(f"./probe ask tcp {own} 7").split()[1] == own
    assert ask(docker, "bound", "127.0.0.1") == ["ECONNREFUSED"]


@pytest.mark.extended
def test_containers_that_share_a_network_share_loopback_also_with_native_processes(docker: Machine) -> None:
    docker.sh(f"{RUN} -d --name first -l appswitch.tag.group=1 {serving('first', '127.0.0.1:80')}")
    docker.sh(f"{RUN} -d --name second --network container:first {serving('second', '81')}")
    native = in_engine_namespace(docker, "first")
    docker.sh(f"echo native >index.html; {native} busybox httpd -p 82")
    docker.wait_service("first", 2)
    for container in ("first", "second"):
        assert get(docker, container, "127.0.0.1", "localhost:81", "localhost:82") == ["first", "second", "native"]
    assert docker.until(f"{native} curl -sS 127.0.0.1 localhost:81").split() == ["first", "second"]
    assert "leave appswitch.ip out" in docker.refusal(f"{RUN} --network container:first -l appswitch.ip=10.4.4.4 {BOX}")


def test_search_domains_and_options_are_kept(docker: Machine) -> None:
    options = "-l appswitch.weight=1 --dns-search lab.test --dns-option ndots:2"
    said = docker.sh(f"{RUN} --rm {options} {BOX} cat /etc/resolv.conf")
    assert said.splitlines()[1:] == [
        "search appswitch end1.localhost.appswitch end2.localhost.appswitch lab.test",
        "options ndots:2",
    ]


@pytest.mark.security
def test_a_container_with_a_firewall_runs_natively_or_is_warned(docker: Machine) -> None:
    script = "iptables-nft -A OUTPUT -p tcp -j REJECT; probe ask tcp app 7"
    warning, result = docker.sh(
        f"{RUN} --rm --network front --cap-add NET_ADMIN {BOX} sh -c '{script} >&2'"
    ).splitlines()
    assert "runs natively" in warning
    assert result == "ECONNREFUSED"
    said = docker.sh(f"{RUN} --rm --network front --cap-add NET_ADMIN -l appswitch.weight=1 {BOX} true")
    assert said.startswith("appswitch: warning: this container may set firewall rules")


@pytest.mark.security
def test_a_firewall_holds_for_every_container_that_shares_it(docker: Machine) -> None:
    docker.sh(f"{RUN} -d --network front --name walled {BOX}")
    docker.sh(
        f"{RUN} --rm --network container:walled --cap-add NET_ADMIN {BOX} iptables-nft -A OUTPUT -p tcp -j REJECT"
    )
    assert ask(docker, "walled", "app") == ["ECONNREFUSED"]
    assert ask(docker, "walled", docker.wait_service("app.shop", 3)[0]["vip"]) == ["ECONNREFUSED"]
    assert "runs natively" in docker.sh(f"{RUN} --rm --network container:walled {BOX} true")


@pytest.mark.extended
def test_one_project_on_two_hosts(docker: Machine, hosts: Hosts) -> None:
    with Machine(hosts[1].namespace.enter()) as far:
        far.up(f"--join {docker.sh('appswitch token 2>/dev/null')} --node-name far")
        dockerd.set_up(far)
        far.install("docker", "--wait 80 --service-scope cluster")
        far.sh(f"docker network create back; {RUN} -d --network back {service('shop', 'cache')} {SERVE}")
        far.sh(f"{RUN} -d --network back {service('shop', 'db')} {BOX}")
        vip = docker.wait_service("cache.shop", 2)[0]["vip"]
        far.wait_service("db.shop", 2)
        assert ask(docker, "shop-app-1", "cache")[1] == vip
        assert ask(docker, "shop-proxy-1", vip) == ["EACCES"]
        assert len(ask(far, "shop-cache-1", "db")) == 2
        assert ask(far, "shop-db-1", "127.0.0.1") == ["ECONNREFUSED"]
        far.sh("docker exec -d shop-cache-1 probe echo 9")
        docker.wait_service("cache.shop", 3)
        assert docker.sh("docker exec shop-app-1 probe ask_long cache 9") == "whole"
        assert docker.ask("status")["counters"]["core_datagrams"]
        far.sh("appswitch leave --force || appswitch down --force")


@pytest.mark.extended
def test_networks_survive_a_new_supervisor(docker: Machine) -> None:
    docker.sh("appswitch up --upgrade")
    before = docker.ask("status")["counters"]["egress"]
    assert ask(docker, "shop-app-1", "store")[1] == address(docker, "shop-db-1")
    assert docker.ask("status")["counters"]["egress"] == before
    docker.sh("docker network disconnect back shop-app-1")
    wait_until(lambda: "engine.network=back" not in tags(docker, "app.shop"), docker.logs)


@pytest.mark.security
def test_policy_holds_at_the_addresses_of_containers_that_a_released_switch_has_started(
    docker: Machine, appswitch_command: Callable[[Person], Path], public: Path, policy: Callable[..., str]
) -> None:
    old = Versions(appswitch_command, public).released(MYSELF)
    docker.sh("docker rm -f $(docker ps -aq); appswitch stop site || true; appswitch down --force")
    docker.use(docker.folder / "old")
    docker.sh(f"APPSWITCH_WITHOUT=core {old} up")
    docker.install("docker", "--wait 80")
    docker.sh(f"{RUN} -d --network front --name caller {BOX}")
    docker.sh(f"{RUN} -d --network front --name legacy --network-alias other {SERVE}; appswitch up --upgrade")
    docker.wait_service("legacy", 2)
    assert len(ask(docker, "caller", "other")) == 2
    policy('rule = [{ from = { name = "caller" }, to = { name = "legacy" }, action = "deny" }]')
    assert ask(docker, "caller", "other") == ["EACCES"]
