"""`--exclusive-ports`: programs of one name compete for ports as the processes of one machine do."""

import subprocess
from contextlib import closing
from itertools import product

import pytest

from support.needs import need
from system.service.acting import source, start_actor
from system.service.killing import kill

pytestmark = pytest.mark.slow

EXCLUSIVE = "--exclusive-ports"
TAKEN = "bind EADDRINUSE"
HOSTS = ("0.0.0.0", "127.0.0.1", "127.0.0.2", "::", "::/only", "::1", "::ffff:127.0.0.1")


@pytest.fixture
def start(actor):
    def start(*options, name="locks"):
        started = actor(name, options=options)
        started(source("port_locks"))
        return started

    return start


@pytest.mark.extended
def test_conflicts_are_those_of_the_kernel(start, python):
    ways = product(("listen", "bound", "udp"), ["0.0.0.0"], (None, "SO_REUSEADDR", "SO_REUSEPORT"))
    pairs = list(product(ways, repeat=2))
    pairs += [((kind, one), (kind, other)) for kind, one, other in product(("listen", "udp"), HOSTS, HOSTS)]
    first, second = (f"hold_each(2000, {side})" for side in zip(*pairs, strict=True))
    script = f"{source('port_locks')}\n{first}\nprint(*{second}, sep='\\n')"
    isolated = [
        need("unshare"),
        "--net",
        "--map-root-user",
        "sh",
        "-c",
        f'{need("ip")} link set lo up && exec "$@"',
        "sh",
    ]
    expected = subprocess.check_output([*isolated, python, "-c", script], text=True).splitlines()
    assert set(start(EXCLUSIVE)(first)) == {"ok"}
    assert dict(zip(pairs, start(EXCLUSIVE)(second), strict=True)) == dict(zip(pairs, expected, strict=True))


def test_one_exclusive_side_suffices_and_others_share(start):
    exclusive, plain, other = start(EXCLUSIVE), start(), start()
    stranger = start(EXCLUSIVE, name="stranger")
    for kind in ("listen", "udp"):
        assert [each(f"hold(80, {kind!r})") for each in (exclusive, plain, stranger)] == ["ok", TAKEN, "ok"]
        assert [each(f"hold(81, {kind!r})") for each in (plain, other, exclusive)] == ["ok", "ok", TAKEN]
        assert exclusive(f"hold(0, {kind!r})") == "ok"
        assert plain(f"hold({exclusive('held[-1].getsockname()[1]')}, {kind!r})") == TAKEN


def test_a_socket_takes_the_lock_after_probing_the_port(start):
    first, second = start(EXCLUSIVE), start(EXCLUSIVE)
    first("import socket as net; probe = net.socket(); probe.connect_ex(('127.0.0.1', 80)); probe.bind(('', 80))")
    assert second("hold(80, 'bound')") == TAKEN


@pytest.mark.extended
def test_exactly_one_wins_each_race(start):
    rivals = [start(EXCLUSIVE) for _ in range(3)]
    for rival in rivals:
        rival.begin("hold_each(3000, [('listen', '', 'SO_REUSEADDR'), ('bound',), ('udp',)] * 40)")
    assert {results.count("ok") for results in zip(*(rival.end() for rival in rivals), strict=True)} == {1}


def test_a_port_is_free_as_soon_as_nobody_has_its_socket(start):
    first, second = start(EXCLUSIVE), start(EXCLUSIVE)
    for port, kind in enumerate(("listen", "bound", "udp"), 80):
        take = f"hold({port}, {kind!r})"
        assert first(f"hold({port}, {kind!r}, '192.0.2.1')") == "bind EADDRNOTAVAIL"
        assert first(take) == "ok"
        first("child = subprocess.Popen(['sleep', '600'], stdin=held[-1]); held.pop().close()")
        assert second(take) == TAKEN
        first("child.kill(); child.wait()")
        assert [second(take), first(take)] == ["ok", TAKEN]
        second("held.pop().close()")
        assert first(take) == "ok"
    first.program.kill()
    assert second("hold_each(80, [('listen',), ('bound',), ('udp',)])") == ["ok"] * 3


def test_a_process_that_is_not_dumpable_keeps_its_ports(start):
    first = start(EXCLUSIVE)
    second = start(EXCLUSIVE)
    take = "hold_each(80, [('listen',), ('bound',), ('udp',)])"
    first("import ctypes")
    assert first("ctypes.CDLL(None).prctl(4, 0)") == 0  # PR_SET_DUMPABLE
    assert first(take) == ["ok"] * 3
    first("copies = [sock.dup() for sock in held]")
    first("for sock in held: sock.close()")
    assert second(take) == [TAKEN] * 3
    first("for sock in copies: sock.close()")
    assert second(take) == ["ok"] * 3


@pytest.mark.extended
def test_a_port_stays_taken_when_the_worker_is_replaced(new_switch, actor_file, python):
    switch = new_switch()
    switch.up("--workers", "1")
    with closing(start_actor(switch, actor_file.parent, python, "locks", options=[EXCLUSIVE])) as holder:
        holder("server = listen(80)")
        kill(switch, "worker-0")
        switch.up("--upgrade")
        with closing(start_actor(switch, actor_file.parent, python, "locks")) as rival:
            assert rival.errno("listen(80)") == "EADDRINUSE"
            holder("server.close()")
            rival("server = listen(80)")
