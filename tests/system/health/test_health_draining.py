"""`drain`, `undrain` and `stop`, and the ways to balance, on one host."""

import signal
import socket
import subprocess

import pytest

from appswitch.linux.process import procfs, program_processes
from appswitch.linux.process.signalling import SignalDenied
from support import modes
from support.ports import quiet_ports
from support.program import DEADLINE, wait_until
from support.switch import Switch
from system.health.pools import Start, await_states, heard, site, taught


def from_outside(port: int) -> str:
    try:
        with socket.create_connection(("127.0.0.1", port), DEADLINE) as sock:
            sock.sendall(b"GET /")
            return sock.recv(4096).decode()[-1]
    except ConnectionError as error:
        return type(error).__name__


def test_drained_instances_get_nothing_new_and_keep_what_is_open(shared: Switch, actor: Start) -> None:
    port, owner = next(quiet_ports()), shared.mode.program_owner
    options = ["--expose", f"127.0.0.1:{port}:80"]
    one, client = site(actor("shop", options=options), "a"), taught(actor())
    client("s = call('shop', 80); u = udp(); u.connect(('shop', 700)); talk(u, b'?')")
    [row] = shared.cli("drain", "Shop", "-o", "json", user=owner)
    assert (row["name"], row["state"]) == ("shop", "draining")
    assert client.errno("call('shop', 80)") == client("ask('shop', 700)") == "ECONNREFUSED"
    wait_until(lambda: from_outside(port) == "ConnectionRefusedError", shared.describe)
    assert client("get(s) + talk(u, b'?')") == "aa"
    assert "drained" in shared.control("resolve", "shop:80").stdout
    assert one("labels('127.0.0.1', 1)") == "a"
    shared.cli("undrain", "shop", user=owner)
    wait_until(lambda: from_outside(port) == "a", shared.describe)
    shared.cli("drain", "--program", str(row["program"]), user=owner)
    site(actor("shop", options=options), "b")
    assert heard(client, "shop") == ("bbbb", "bbbb")
    assert {from_outside(port) for _ in range(4)} == {"b"}


@pytest.mark.extended
@pytest.mark.parametrize("keep_alive", [False, True])
def test_a_rolling_replacement_loses_no_request(shared: Switch, actor: Start, keep_alive: bool) -> None:
    name, how = f"rolling-{keep_alive}".lower(), f"pause=0.2, graceful={keep_alive}"
    old, client = [site(actor(name), label, how) for label in "abc"], taught(actor())
    client(f"load = Load({name!r}, {keep_alive}, 8)")
    for server in old:
        site(actor(name), "n", how)
        shared.cli("stop", "--pid", str(server.pid), "--drain", "0.3s" if keep_alive else "1m")
        assert server.program.wait() == (0 if keep_alive else -signal.SIGTERM)
    assert set(client("load.stop()")) == set("abcn")


@pytest.mark.extended
def test_stop_reports_what_remains_and_undrain_restores_it(shared: Switch, actor: Start) -> None:
    site(actor("stubborn"), "a")("signal.signal(signal.SIGTERM, signal.SIG_IGN)")
    assert "has not exited" in shared.control("stop", "stubborn", "--drain=0", "--timeout=0", status=1).stderr
    await_states(shared, "stubborn", "stopping", reason="it got SIGTERM")
    assert shared.cli("drain", "stubborn", "-o", "json")[0]["state"] == "stopping"
    shared.cli("undrain", "stubborn")
    await_states(shared, "stubborn", "up")


@pytest.mark.slow
@pytest.mark.parametrize("mode", [mode for mode in modes.possible() if mode.name == "user-root"], ids=str)
@pytest.mark.security
def test_a_user_cannot_drain_or_stop_others_programs_or_the_host(switch: Switch, own_actor: Start) -> None:
    roots = site(own_actor("roots", user=modes.MYSELF), "a")
    for words, why in (
        (["drain", "roots"], "a program of user 0"),
        (["stop", "--pid", str(roots.pid)], "a program of user 0"),
        (["drain", "--host", "."], "only root and the switch's user"),
    ):
        assert why in switch.control(*words, user=modes.ORDINARY, status=1).stderr
    [process] = program_processes.select(program_processes.scan(), [procfs.network_namespace(roots.pid)])
    with pytest.raises(SignalDenied, match="another user's"):
        program_processes.terminate(process, modes.ORDINARY.uid)
    assert roots("labels('roots', 1)") == "a"
    await_states(switch, "roots", "up")


@pytest.mark.slow
def test_no_process_of_the_switchs_own_namespace_is_stopped() -> None:
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
        assert not program_processes.select(program_processes.scan(), [procfs.network_namespace(child.pid)])
    assert child.returncode == 0


@pytest.mark.extended
def test_mistakes_get_a_one_line_error(shared: Switch) -> None:
    for words, status, said in (
        ("stop", 2, "`appswitch down` stops the switch"),
        ("stop 7", 2, "--program 7"),
        ("stop web --drain soon", 2, "such as 500ms"),
        ("drain nobody", 1, "no such program as 'nobody'"),
        ("drain --host far", 1, "unknown member 'far'"),
        ("run --health http://localhost/ true", 125, "such as http:8080:/ready"),
    ):
        [line] = shared.control(*words.split(), status=status).stderr.splitlines()
        assert said in line


@pytest.mark.slow
def test_weights(actor: Start) -> None:
    site(actor("heavy", options=["--weight", "3"]), "a")
    site(actor("heavy"), "b")
    assert heard(taught(actor()), "heavy", 8) == ("aaaaaabb", "aaaaaabb")


@pytest.mark.slow
def test_hash_keeps_a_client_with_one_instance(actor: Start) -> None:
    for label in "abc":
        site(actor("sticky", options=["--balance", "hash"]), label)
    assert [len(set(labels)) for labels in heard(taught(actor()), "sticky", 6)] == [1, 1]


@pytest.mark.slow
@pytest.mark.parametrize("transport", ["unix", "tcp"])
def test_least_connections_tracks_opened_and_closed_connections(shared: Switch, actor: Start, transport: str) -> None:
    name, options = f"least-{transport}", ["--balance", "least-connections", "--transport", transport]
    site(actor(name, options=options), "a")
    client = taught(actor())
    client(f"first = [call({name!r}, 80) for _ in range(8)]; list(map(get, first))")
    site(actor(name, options=options), "b")
    client(f"second = [call({name!r}, 80) for _ in range(6)]")
    assert client("''.join(map(get, second))") == "bbbbbb"
    client("del first")
    wait_until(lambda: client(f"labels({name!r}, 4)") == "aaaa", shared.describe)
