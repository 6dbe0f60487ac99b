"""`apply --cut` ends exactly the forbidden connections, in every state, and reports those that it cannot judge."""

import json
import os
import signal
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from appswitch.model.policy.document.reader import read
from appswitch.model.policy.party import Party
from appswitch.model.policy.rule_index import RuleIndex
from appswitch.model.policy.verdict import Access, Policy
from appswitch.switch.policy.cut_verdict import PeerCandidate, outcomes
from appswitch.table import changes
from support.constants import environment_with
from support.policies import DENIED, apply, owner, rule
from support.ports import quiet_ports
from support.program import DEADLINE, wait_until
from support.released import Versions, use
from system.generators.signalling import stopped, workers_of
from system.kernel.using import KERNEL, need_hooks
from system.policy.fixtures import DENY, OWN, ROOT, only
from system.service.paused_ports import await_pause

pytestmark = pytest.mark.slow

#: Whether each of the sockets `cs` is still open.
OPEN = "[outcome_of(lambda: c.send(b'x')) == 1 for c in cs]"
#: The first byte of each connection that arrives at `l`, up to the one that says "$".
REQUESTS = """
def requests():
    said = ''
    while '$' not in said:
        first = outcome_of(lambda: take(l)[0].recv(1).decode())
        assert first != 'ETIMEDOUT', said
        said += first if len(first) == 1 else ''
    return said
"""


def cut(switch, text, status=0):
    return json.loads(apply(switch, text, "--cut", "-o", "json", status=status).stdout)


@only(ROOT)
@pytest.mark.parametrize("workers", ["1", "2"])
def test_forbidden_requests_in_a_queue_are_never_served(switch, actor_on, workers):
    switch.control("down", status=0)
    switch.up("--workers", workers)
    port = next(quiet_ports())
    db = actor_on(switch, "db", options=["--expose", f"127.0.0.1:{port}:80"])
    db("l = listen(80, backlog=200); small = listen(81, backlog=0)" + REQUESTS)
    good = actor_on(switch, "good")
    bad = [actor_on(switch, "bad", options=["--transport", way]) for way in ("unix", "tcp")]
    good("cs = [call('db', 80) for _ in range(70)]; [c.send(b'%d' % (n % 10)) for n, c in enumerate(cs)]")
    good("filler = call('db', 81); filler.send(b'f')")
    for client, waiting in zip(bad, ("begin_call('db', 81)[0]", "begin_shared_call('db', 81)"), strict=True):
        client("cs = [call('db', 80), call('db', 80)]; [c.send(b'!') for c in cs]; cs.pop().close()")
        client(f"cs.append({waiting}); outcome_of(lambda: cs[-1].send(b'!'))")  # it waits for room
    bad[1]("with begin_shared_call('db', 81) as gone: gone.send(b'!')")
    with socket.create_connection(("127.0.0.1", port), DEADLINE) as outside:
        outside.send(b"!")
        wait_until(lambda: switch.ask("status")["counters"]["exposed"], switch.describe)
        assert cut(switch, DENY + rule("allow", "name = 'good'"))["cut"] == 8
        with pytest.raises(ConnectionResetError):
            outside.recv(1)
    assert [client(OPEN) for client in bad] == [[False, False]] * 2
    assert cut(switch, DENY + rule("allow", "name = 'good'"))["cut"] == 0
    good("call('db', 80).send(b'$')")
    assert db("requests()") == "0123456789" * 7 + "$"
    good.begin("call('db', 81).send(b'$')")
    assert db("(l := small) and requests()") == "f$"
    good.end()

    good(f"s = socket(1, 5); s.connect('{switch.run_dir}/state/queues-0')")
    assert good("outcome_of(lambda: s.send(bytes(4)) and s.recv(99).hex())") in ("", "EPIPE", "ECONNRESET")


@only(ROOT, OWN)
@pytest.mark.not_in("restart", reason="it observes the worker that `down` ends")
def test_a_cut_resets_the_client_that_a_published_port_retains(new_switch, actor_on):
    """The worker never retries here. A retry applies the new policy too, and could reset the client before the cut."""
    no_retries = {f"peer.backlog_waiters.{name}": 3600.0 for name in ("_FIRST_INTERVAL", "RETRY_INTERVAL")}
    switch, port = new_switch(), next(quiet_ports())
    switch.up("--workers", "1", env=environment_with(switch.work, no_retries))
    actor_on(switch, "db", options=["--expose", f"127.0.0.1:{port}:80"])("l = listen(80, backlog=1)")
    (worker,) = workers_of(switch)
    with ExitStack() as stack:
        with stopped(worker):  # two of these clients fit into the server's queue, and the worker keeps the third
            clients = [stack.enter_context(socket.create_connection(("127.0.0.1", port), DEADLINE)) for _ in range(3)]
        await_pause(worker, port)
        assert cut(switch, DENY)["cut"] == 3
        for sock in clients:
            with pytest.raises(ConnectionResetError):
                sock.recv(1)


@only(OWN)
def test_undumpable_suspended_and_half_closed(switch, actor_on):
    db, web = both = actor_on(switch, "db"), actor_on(switch, "web")
    db("l = listen(80)")
    web("cs = [call('db', 80) for _ in range(3)]; cs[0].shutdown(1)")
    db("cs = [take(l)[0] for _ in range(3)]; cs[1].shutdown(1); l.close()")
    for program in both:
        # Both ends of the last connection are in no process: they are on their way through a Unix socket.
        program("import socket as so; a, b = so.socketpair(); so.send_fds(a, [b'.'], [cs[2].fileno()])")
        program("cs.pop().close(); import ctypes; ctypes.CDLL(None).prctl(4, 0, 0, 0, 0)")
        os.kill(program.pid, signal.SIGSTOP)
    try:
        result = cut(switch, DENY, status=3)
    finally:
        for program in both:
            os.kill(program.pid, signal.SIGCONT)
    assert (result["cut"], db(OPEN), web(OPEN)) == (2, [False] * 2, [False] * 2)
    [line] = result["unjudged"]
    assert "denied, but its socket is out of the switch's reach" in line["text"]


def test_retagged_instances_on_another_host_that_listen_no_more(hosts, udp_on):
    one, two = lab = hosts(2)
    lab.up()
    web, servers = udp_on(one, "web"), []
    web("cs, us = [], []")
    for port in (80, 81):
        servers.append(db := udp_on(two, "db"))
        db(f"l = listen({port}); u = udp({port})")
        one.wait_service("db", port, 2)
        web(f"cs.append(call('db', {port})); us.append(udp()); us[-1].connect(('db', {port})); us[-1].send(b'?')")
        db("cs = [take(l)[0]]; l.close(); u.recv(9)")
    two.cli("tag", "1", "is=ok")
    one.cli("tag", "web", "is=ok")
    servers[0]("l = listen(82)")
    real_port = one.wait_service("db", 82)[0]["address"].rpartition(":")[2]
    wait_until(lambda: len(one.services("db")) == 3, one.describe)
    two.namespace.drop(f"tcp dport {real_port}")
    web("connecting = begin_call('db', 82)[0]")

    assert cut(one, DENY + rule("allow", "tag = 'is=ok'", "tag = 'is=ok', port = [80, 81]"))["cut"] == 2
    assert (web(OPEN), web("pending_error(connecting)")) == ([True, False], "ECONNRESET")
    servers[0]("echo(u)")
    assert web("[outcome_of(lambda: talk(u, b'?')) for u in us]") == ["?", DENIED[1]]

    two.kill()
    wait_until(lambda: one.members("failed"), one.describe)
    [line] = cut(one, DENY + rule("allow", "", "tag = 'is=ok'"), status=3)["unjudged"]
    assert ("does not tell the other program's tags" in line["text"], web(OPEN)[0]) == (True, True)
    assert (cut(one, DENY, status=3)["unjudged"], web(OPEN)[0]) == ([], False)


def test_the_servers_host_cuts_a_client_on_the_previous_release(hosts, actor_on, appswitch_command, public):
    new, old = lab = hosts(2)
    use(old, Versions(appswitch_command, public).released)
    lab.up()
    db = actor_on(new, "db", tags=["is=secret"])
    db("l = listen(80); cs = []")
    old.wait_service("db")
    for tag in ("is=good", "is=bad"):
        actor_on(old, "web", tags=[tag])("c = call('db', 80)")
        db("cs.append(take(l)[0])")
    db("l.close()")
    wait_until(lambda: not old.services("db"), old.describe)
    apply(new, rule("deny", "tag = 'is=bad'", "tag = 'is=secret'"), "--cut", status=None)
    assert db(OPEN) == [True, False]


@pytest.mark.parametrize(
    ("text", "possible"),
    [
        (DENY + rule("allow", "", "name = 'db'"), {True}),
        (DENY + rule("allow", "", "name = 'other', tag = 'a=b'"), {False}),
        (DENY + rule("allow", "name = 'other'", "tag = 'a=b'"), {False}),
        (DENY + rule("allow", "", "user = 'www'"), {True, False}),
        (rule("deny", "", "tag = 'a=b'") + rule("allow"), {True, False}),
        ("", {True, False}),
    ],
)
def test_an_unknown_attribute_matters_only_if_a_rule_depends_on_it(text, possible):
    document = read(text)
    access = Access(Policy("p", RuleIndex(document.compiled), document.default))
    assert outcomes(access, Party("web"), PeerCandidate(Party("db"), "no tags"), 80, serving=False) == possible


def test_a_relay_that_does_not_react_is_noticed(tmp_path):
    watcher = changes.Watcher(str(tmp_path), "cut")
    changes.wake(str(tmp_path), "cut")
    watcher.clear()  # it has begun, and never finishes
    assert not changes.wait_until_handled(str(tmp_path), "cut", 0)
    watcher.close()
    assert changes.wait_until_handled(str(tmp_path), "cut", 0)


def test_a_reset_on_its_way_to_a_kernel_generator_server_is_no_warning(hosts, actor_on):
    need_hooks()
    one, two = hosts(2)
    one.up("--node-interface", "eth0")
    two.up("--join", one.token(), "--log-level", "debug")
    db = actor_on(two, "db", options=KERNEL)
    db("l = listen(80)")
    actor_on(one, "web", tags=["is=ok"])("pass")
    denied = actor_on(one, "web")
    one.wait_service("db")
    denied("c = call('db', 80)")
    db("cs = [take(l)[0]]")
    with ThreadPoolExecutor() as pool:
        with stopped(two.role("gateway")):
            denied("import socket as so, struct; c.setsockopt(1, so.SO_LINGER, struct.pack('ii', 1, 0)); c.close()")
            result = pool.submit(cut, one, DENY + rule("allow", "tag = 'is=ok'"))
            wait_until(lambda: "--cut will check" in two.describe(), two.describe)
        assert result.result()["unjudged"] == []
    assert db(OPEN) == [False]


def test_a_connection_that_its_peer_has_closed_is_no_warning(hosts, actor_on):
    one, two = lab = hosts(2)
    lab.up()
    db = actor_on(two, "db")
    db("l = listen(80)")
    actor_on(one, "web", tags=["is=ok"])("pass")
    denied = actor_on(one, "web")
    one.wait_service("db")
    denied("call('db', 80).close()")
    assert db("(kept := take(l)[0]).recv(1).decode()") == ""
    assert cut(one, DENY + rule("allow", "tag = 'is=ok'"))["unjudged"] == []


def test_a_kernel_generator_server_finds_a_client_that_has_lost_its_name(hosts, actor_on):
    need_hooks()
    one, two = hosts(2)
    one.up("--node-interface", "eth0", "--node-name", "one")
    two.up("--join", one.token())
    db = actor_on(one, "db", options=KERNEL)
    db("l = listen(80)")
    actor_on(one, "web")("pass")
    loser = actor_on(two, "web")
    loser("l = listen(80)")
    two.wait_service("db")
    one.wait_service("web")
    loser("c = call('db', 80)")
    db("cs = [take(l)[0]]")
    owners = owner("name = 'web'", "host = 'one'")
    apply(one, owners)
    wait_until(lambda: not one.services("web"), one.describe)
    assert cut(one, owners)["unjudged"] == []
    assert "that were cut: 1" in one.describe()  # so it does not depend on the client's host, which cuts later
    assert db(OPEN) == [False]


def test_a_kernel_generator_client_keeps_an_allowed_server_whose_switch_is_down(hosts, actor_on):
    need_hooks()
    one, two = lab = hosts(2)
    lab.up()
    db = actor_on(two, "db", tags=["is=ok"])
    db("l = listen(80)")
    actor_on(one, "db")("pass")
    web = actor_on(one, "web", options=KERNEL)
    one.wait_service("db")
    wait_until(lambda: web.errno("cs = [call('db', 80)]") is None, one.describe)
    db("kept = take(l)[0]")
    two.cli("down", "--force")
    wait_until(lambda: not one.services("db"), one.describe)
    assert cut(one, DENY + rule("allow", "", "tag = 'is=ok'"), status=3)["cut"] == 0
    assert web(OPEN) == [True]
    assert cut(one, DENY, status=3)["cut"] == 1
