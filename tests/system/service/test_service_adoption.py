"""Programs that outlive their switch idle under a standby process, and the next switch adopts them."""

import os
import signal
import socket
from collections.abc import Callable
from pathlib import Path

import pytest

from appswitch.control import wire
from appswitch.control.requests import StopSwitch
from support import modes
from support.program import DEADLINE, wait_until
from support.switch import Switch, pids_with_environment
from system.api.shop import free_port
from system.generators.signalling import stopped
from system.service.acting import Actor

Start = Callable[..., Actor]

one_mode = pytest.mark.parametrize("mode", modes.possible()[:1], ids=str, indirect=True)


def standby_directory(switch: Switch) -> Path:
    return Path(f"{switch.run_dir}.standby")


def left_behind(switch: Switch) -> set[int]:
    """The switch's processes that still run."""
    return set(pids_with_environment(f"APPSWITCH_RUN_DIR={switch.run_dir}")) - {one.pid for one in switch.programs}


def standby_pid(switch: Switch) -> int:
    wait_until(lambda: not switch.run_dir.exists() and len(left_behind(switch)) == 1, lambda: "the standby alone")
    [pid] = left_behind(switch)
    return pid


def test_programs_idle_and_the_next_switch_adopts_them(switch: Switch, own_actor: Start) -> None:
    port = free_port()
    server = own_actor("web", ip="10.9.0.1", options=["--expose", f"127.0.0.1:{port}:80"])
    client = own_actor(ip="10.9.0.2", options=["--transport", "tcp", "--wait-for", "web"])
    server("greet(listen(80), 'blocking'); greet_by_poll(listen(81), 'polling'); slow = listen(82)")
    server("udp = socket(AF_INET, SOCK_DGRAM); udp.bind(('', 90))")
    client("opened, queued, late = (call('web', 82) for _ in range(3))")
    server("kept = take(slow)[0]")
    wait_until(switch.parked, lambda: "the blocking accept()")

    assert "`appswitch up` adopts them" in switch.cli("down", "--force")
    assert server("kept.getpeername()[0], take(slow)[1][0]") == ["10.9.0.2"] * 2
    assert client.errno("call('10.9.0.1', 80)") == client.errno("call('10.9.0.1', 99)") == "ECONNREFUSED"
    client("udp = socket(AF_INET, SOCK_DGRAM); udp.connect(('10.9.0.1', 90)); udp.send(b'lost')")
    assert client.errno("udp.recv(9)") is not None
    server("select.epoll().close(); new = listen(83); new.setblocking(False)")
    assert server.errno("new.accept()") == "EAGAIN"
    server("new.close(); greet(listen(83), 'new')")
    socket.create_server(("127.0.0.1", port)).close()

    assert "adopted programs of an earlier switch (2)" in switch.cli("up", *switch.mode.up_options, "--workers", "2")
    assert client("[hear('web', port) for port in (80, 81, 83)]") == ["blocking", "polling", "new"]
    assert server("kept.getpeername()[0], take(slow)[1][0]") == ["10.9.0.2"] * 2
    client("opened.send(b'open'); udp.send(b'new')")
    assert server("kept.recv(9).decode(), udp.recv(9).decode()") == ["open", "new"]
    with socket.create_connection(("127.0.0.1", port), DEADLINE) as outside:
        assert outside.recv(9) == b"blocking"
    assert not standby_directory(switch).exists()
    assert client("os.stat('/etc/resolv.conf').st_ino") == (switch.run_dir / "resolv.conf").stat().st_ino
    assert f" {switch.run_dir}/stats " in Path(f"/proc/{client.pid}/mountinfo").read_text()
    os.kill(switch.processes()[0], signal.SIGKILL)  # the keeper has them, too
    assert own_actor()("hear('web', 80)") == "blocking"
    assert sorted((row["id"], row.get("problem")) for row in switch.ask("ps")) == [(1, None), (2, None), (3, None)]


@pytest.mark.slow
@one_mode
@pytest.mark.security
def test_adopted_programs_get_the_new_settings_and_keep_policy_and_drain(switch: Switch, own_actor: Start) -> None:
    port = free_port()
    server = own_actor("web", options=["--egress", "allow", "--expose", f"127.0.0.1:{port}:80"])
    client = own_actor("client")
    server("greet(listen(80), 'open'); greet(listen(81), 'closed')")
    client("listener = listen(80)")
    policy = switch.work / "policy.toml"
    policy.write_text('[[rule]]\naction = "deny"\nto = { name = "web", port = 81 }\n')
    switch.cli("policy", "apply", str(policy))
    switch.cli("drain", "client")
    switch.cli("down", "--force")
    with socket.create_server(("127.0.0.1", port)):
        switch.control("up", "--metrics", f"127.0.0.1:{port}", status=1)  # a failed start loses no program
        switch.up("--egress", "deny", "--range", "10.200.0.0/16")
    assert client("outcome('web', 80), outcome('web', 81)") == ["open", "EACCES"]
    nobody = "outcome('10.200.9.9', 80)"  # in the virtual range, so it never leaves the switch
    assert (client(nobody), server(nobody)) == ("EACCES", "EHOSTUNREACH")
    assert [row["state"] for row in switch.services("client")] == ["draining"]
    assert "published ports were not available" in str(switch.ask("ps"))
    switch.cli("down", "--force")
    switch.up("--range", "10.200.0.0/16")
    assert client(nobody) == "EACCES"
    switch.cli("down", "--force")
    switch.up("--egress", "allow", "--range", "10.200.0.0/16")
    assert client(nobody) == "EHOSTUNREACH"


@pytest.mark.extended
@one_mode
@pytest.mark.parametrize("adoptable", [True, False])
def test_a_server_handles_signals_and_the_standby_exits_with_it(
    switch: Switch, own_actor: Start, adoptable: bool
) -> None:
    server = own_actor("web")
    server("import signal; signal.signal(signal.SIGTERM, lambda *_: os._exit(7)); listener = listen(80)")
    if not adoptable:
        standby_directory(switch).symlink_to(switch.work)
    os.kill(switch.processes()[0], signal.SIGTERM)
    directory = Path(f"/proc/{standby_pid(switch)}/cwd")
    server("in_thread(listener.accept)")  # returns when the thread sleeps there
    directory = directory.readlink()
    server.begin("listener.accept()")
    assert server.program.terminate() == 7
    wait_until(lambda: not left_behind(switch), lambda: "the end of the standby process")
    assert not directory.exists()
    assert not list(switch.work.iterdir())


@pytest.mark.extended
@one_mode
def test_only_a_switch_that_commits_takes_the_programs(switch: Switch, own_actor: Start) -> None:
    program = own_actor("web")
    program("sock = socket(AF_UNIX, SOCK_SEQPACKET)")
    switch.cli("down", "--force")
    address = str(standby_directory(switch) / "adopt.sock")
    assert program(f"sock.connect({address!r}) or len(sock.recv(99))") == 0
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as sock:
        sock.connect(address)
        assert b"format" in sock.recv(99)
    standby_directory(switch).chmod(0o777)
    assert "run without network (1)" in switch.cli("up")
    switch.cli("down")
    standby_directory(switch).chmod(0o700)
    program("listen(80)")

    os.kill(standby_pid(switch), signal.SIGKILL)
    wait_until(lambda: not left_behind(switch), lambda: "the end of the standby process")
    assert "run without network (1)" in switch.cli("up")
    assert not standby_directory(switch).exists()


@one_mode
@pytest.mark.extended
def test_options_of_unconnected_sockets_survive(switch: Switch, own_actor: Start) -> None:
    server, client = own_actor("web"), own_actor()
    server("web = socket(); web.setsockopt(IPPROTO_TCP, TCP_KEEPIDLE, 66); web.bind(('', 80))")
    client("sock = socket(); sock.setsockopt(IPPROTO_TCP, TCP_KEEPIDLE, 77)")
    switch.cli("down", "--force")
    client("sock.setsockopt(IPPROTO_TCP, TCP_KEEPCNT, 3)")
    switch.up()
    server("web.listen()")
    client("sock.connect(('web', 80))")
    assert client("[sock.getsockopt(IPPROTO_TCP, name) for name in (TCP_KEEPIDLE, TCP_KEEPCNT)]") == [77, 3]
    assert server("take(web)[0].getsockopt(IPPROTO_TCP, TCP_KEEPIDLE)") == 66


@one_mode
@pytest.mark.extended
def test_a_udp_server_in_the_ephemeral_range_keeps_its_row(switch: Switch, own_actor: Start) -> None:
    server = own_actor("vpn")
    for name, port in (("kept", 51820), ("closed", 51821)):
        server(f"{name} = socket(AF_INET, SOCK_DGRAM); {name}.bind(('', {port}))")
    switch.wait_service("vpn", count=2)
    switch.cli("down", "--force")
    server("closed.close()")
    switch.up()
    wait_until(lambda: [row["port"] for row in switch.services("vpn")] == [51820], lambda: str(switch.services()))


@one_mode
@pytest.mark.extended
def test_a_down_whose_command_has_given_up_is_not_carried_out_later(switch: Switch) -> None:
    [supervisor] = [row["pid"] for row in switch.ask("status")["processes"] if row["role"] == "supervisor"]
    with stopped(supervisor), socket.socket(socket.AF_UNIX) as sock:
        sock.connect(str(switch.run_dir / "control.sock"))
        wire.send(sock, StopSwitch(force=True).message())
    switch.check(["true"], status=0)
    assert supervisor in switch.processes()
    assert "has given up" in switch.describe()
