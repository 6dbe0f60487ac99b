"""One policy on several hosts."""

import socket
from contextlib import ExitStack
from random import Random

import pytest

from appswitch.model.policy.document.reader import read
from appswitch.table.store import Table
from support.policies import ALLOWED, DENIED, SERVE, apply, outcome, rule
from support.program import wait_until
from system.policy.cluster import DENY, await_policy, own


def test_both_sides_judge_by_all_attributes(hosts, udp_on):
    one, two = lab = hosts(2)
    lab.up()
    db, web = udp_on(one, "db", tags=["group=1"]), udp_on(two, "web", tags=["tier=web"])
    db(SERVE + "; l = listen(81); tftp = udp(69)")
    two.wait_service("db", count=4)
    user = one.mode.program_owner.uid or "root"
    client = f"name = 'web', user = '{user}', host = '{own(two)['name']}', tag = 'tier=web'"
    said = apply(one, DENY + rule("allow", client, f"user = '{user}', host = '{own(one)['name']}'"))
    assert "web → db:80/udp: denied → allowed" in said.stdout  # of a program that only its own host knows
    assert (said.stderr, "Hosts that have it: 2 of 2." in said.stdout) == ("", True)
    assert [outcome(web, "db") for _ in range(3)] == [ALLOWED] * 3

    # An answer from another port needs no rule of its own.
    web("c = udp(); c.sendto(b'?', ('db', 69))")
    db("other = udp(); other.sendto(b'!', tftp.recvfrom(9)[1])")
    assert web("c.recv(9).decode()") == "!"

    web("s = call('db', 81); c = udp(); c.connect(('db', 80)); talk(c, b'?')")
    db("s, _ = take(l)")
    two.cli("tag", "web", "tier=none")
    assert outcome(web, "db") == DENIED
    one.cli("tag", "db", "open=yes")
    wait_until(lambda: all("open=yes" in row["tags"] for row in two.services("db")), lambda: "the new tags")
    apply(one, DENY + rule("allow", "", "tag = 'open=yes'"), "--cut")
    assert (web("s.send(b'x')"), db("s.recv(1).decode()"), web("talk(c, b'?')")) == (1, "x", "?")
    apply(one, DENY + rule("allow", "", "port = 80, protocol = 'tcp'"), "--cut")
    assert (web.errno("s.recv(1)"), db.errno("s.recv(1)")) == ("ECONNRESET",) * 2
    wait_until(lambda: web("outcome_of(lambda: talk(c, b'?'))") == DENIED[1], lambda: "UDP to be cut")

    # The server's host alone has a newer one, though the compiled core knows this client's headers by now.
    apply(two, "default = 'allow'")
    assert [outcome(web, "db") for _ in range(3)] == [ALLOWED] * 3
    table = Table(str(one.run_dir / "table"))
    table.policy.put("a newer one", read(rule("deny", "name = 'web'")).compiled, "allow", 0)
    table.close()
    tcp, udp = outcome(web, "db")
    assert (tcp.startswith("E"), udp) == (True, DENIED[1])
    last = one.ask("denials")[-1]
    assert (last["client"], last["rule"], last["count"] >= 2) == ("web", "the rule at line 1 of a newer one", True)


@pytest.mark.slow
@pytest.mark.not_in("secure", reason="needs an admin while the founder is down")
@pytest.mark.not_in("owners", reason="counts the versions of the policy")
def test_hosts_that_were_away_or_apart_catch_up(hosts):
    one, two, three = lab = hosts(3)
    one.up()
    apply(one, DENY)
    one.control("down", status=0)
    lab.up()
    await_policy(lab, 1)  # the founder's

    three.control("down", status=0)
    wait_until(lambda: one.members("left"), lambda: "a host to have left")
    large = f"{DENY}# {Random(0).randbytes(200_000).hex()}\n"
    apply(one, large)
    one.control("down", status=0)
    three.up("--join", two.token())
    await_policy([two, three], 2)
    assert three.cli("policy", "show") == large

    lab.split([two], [three])
    for host in (two, three):
        wait_until(
            lambda host=host: len(host.members("alive")) == 1 and not host.members("suspect"), lambda: "a partition"
        )
        assert "does not have it yet" in apply(host, f"# of {host.number}", status=3).stderr
    lab.heal()
    await_policy([two, three], 3)


@pytest.mark.slow
@pytest.mark.also_secure
def test_connections_from_and_to_the_outside_are_cut(hosts, udp_on):
    edge, inner, outside = hosts(3)
    edge.up("--node-interface", "eth0", "--gateway", "eth0", "--egress-gateway")
    inner.up("--join", edge.token())
    shop = udp_on(inner, "shop", options=["--expose", "8080:80", "--at", "gateways", "--egress", "gateway"])
    direct = udp_on(inner)
    shop("l = listen(80)")
    edge.wait_service("shop")

    with ExitStack() as stack:

        def visit():
            sock = stack.enter_context(outside.namespace.call(socket.socket))
            return sock.connect_ex((edge.ipv4, 8080)) == 0 and sock

        stack.enter_context(outside.namespace.call(lambda: socket.create_server((outside.ipv4, 443))))
        shop("ends = []")
        for _ in range(3):  # the compiled core admits the later ones
            wait_until(visit, lambda: "the gateway's port")
            shop("ends.append(take(l)[0])")
        shop(f"ends.append(call('{outside.ipv4}', 443))")
        direct(f"ends = [call('{outside.ipv4}', 443)]")
        send, there = "[outcome_of(lambda: s.send(b'x')) for s in ends]", f"ip = '{outside.ipv4}'"
        for selector, wanted in ((there, 1), (f"outside = true, {there}", "ECONNRESET")):
            apply(inner, rule("deny", selector) + rule("deny", "", selector), "--cut")
            assert shop(send) + direct(send) == [wanted] * 5
