"""What a sandboxed program reaches: nothing outside by default, and only some of the other programs."""

import pytest

from appswitch.model.address import pack, unpack
from appswitch.model.identity import ULA
from support import modes
from support.program import wait_until
from system.grants.sandboxes import ECHO
from system.grants.world import DENIED, GIT4, OPEN, UNKNOWN, denials, world

pytestmark = [pytest.mark.slow, pytest.mark.not_in("secure", reason="has one host")]


def serve(client_on, host, name, *ports, options=()):
    server = client_on(host, name=name, options=options)
    server(ECHO)
    server(f"echo_at(*{ports})")
    return server


def addresses_of(client, name):
    """Return the name's virtual IP in both families, and the address of its instance."""
    vip, instance = client(f"[socket.gethostbyname(each) for each in ({name!r}, 'instances.{name}')]")
    assert vip != instance
    return [vip, unpack(ULA + pack(vip)[12:]), instance]


def test_a_sandbox_reaches_its_own_name_and_the_listed_programs(internet, client_on, sandbox_on):
    host = internet[0]
    serve(client_on, host, "db", 7007, 7008, options=["--expose=127.0.0.1:17007:7007"])
    serve(client_on, host, "agent", 7009)
    agent = sandbox_on(host, name="agent", options=["--link=store=db", "--host-port=all"])
    internet.asked.clear()
    assert agent(f"[reach('git.test'), reach({GIT4!r}), reach('agent', 7009)]") == [UNKNOWN, DENIED, OPEN]
    assert internet.asked == []
    targets = ["db", "store", *addresses_of(agent, "db")]
    everywhere = f"[reach(each, 7007) for each in {targets}]"
    assert agent(everywhere) == [DENIED] * len(targets)
    assert agent.errno("connected('127.0.0.1', 17007)") == "ECONNREFUSED"
    assert denials(host, "agent")[targets[2], 7007] == "not in the allow list: add --egress-allow db:7007"
    number = str(next(row["id"] for row in host.ask("ps") if row["pid"] == agent.pid))
    assert "add --egress-allow db:7007" in host.control("resolve", "db:7007", "--as", number).stdout

    host.cli("allow", "agent", "db:7007")
    assert agent(everywhere) == [OPEN] * len(targets)
    assert agent("reach('db', 7008)") == DENIED
    agent("held = connected('db', 7007, socket.SOCK_DGRAM)")
    assert agent("echoes(held)") == "ok"
    host.cli("allow", "agent", "--remove", "db")
    assert agent("[echoes(held), reach('db', 7007)]") == ["denied", DENIED]
    assert client_on(host, "none")("reach('db', 7007)") == OPEN  # a list alone does not restrict programs

    unnamed = sandbox_on(host, options=["--egress=allow", "--generator=ptrace"])
    unnamed(ECHO)
    unnamed("echo_at(7010)")
    assert unnamed("[reach('git.test'), reach('127.0.0.1', 7010), reach('db', 7007)]") == [OPEN, OPEN, DENIED]

    audited = sandbox_on(host, name="audited", options=["--egress-audit"])
    assert audited("reach('db', 7008)") == OPEN
    assert host.cli("policy", "suggest", "--allow-list", "audited", "-o", "json")["entries"] == ["db:7008"]


def test_a_sandbox_reaches_only_the_listed_programs_of_other_hosts(appswitch_command, client_on, sandbox_on):
    with world(appswitch_command, 2, mode=modes.MODES[2]) as lab:
        lab.up()
        server = serve(client_on, lab[1], "db", 7007)
        unlisted_port = server("echo_at(0)")  # its UDP socket has no row, so the relay asks the other host
        wait_until(lambda: len(lab[0].services("db", 7007)) >= 2, lab[0].describe)
        agent = sandbox_on(lab[0], name="agent")
        targets = addresses_of(agent, "db")
        everywhere = f"[reach(each, 7007) for each in {targets}]"
        unlisted = f"[echoes(connected(each, {unlisted_port}, socket.SOCK_DGRAM)) == 'ok' for each in {targets}]"
        assert agent(f"[{everywhere}, {unlisted}]") == [[DENIED] * 3, [False] * 3]

        stranger = modes.Person(modes.ORDINARY_ID + 1, modes.ORDINARY_ID + 1)
        assert "only that user and root" in lab[0].control("allow", "agent", "db", user=stranger, status=1).stderr
        lab[0].cli("allow", "agent", "db", user=modes.ORDINARY)
        assert agent(f"[{everywhere}, {unlisted}]") == [[OPEN] * 3, [True] * 3]
        agent(f"held = connected('db', {unlisted_port}, socket.SOCK_DGRAM)")
        assert agent("echoes(held)") == "ok"
        lab[0].cli("allow", "agent", "--remove", "db")
        assert agent("echoes(held)") != "ok"
