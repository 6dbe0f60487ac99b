"""Killing the processes that `lsof` and `fuser` name for a port harms no other program."""

import os
import re
import signal
import time
from contextlib import closing

import pytest

from appswitch.control.paths import RunDir
from appswitch.table.store import Table
from appswitch.trap.listeners.listeners import SWEEP_AFTER
from support import modes
from support.program import wait_until
from support.switch import Switch
from system.service.acting import start_actor
from system.service.exposing import come, one_mode, port, until_free
from system.service.killing import kill, status
from system.service.passing import await_owner, hand, number_of
from system.service.port_tools import named_inside, named_on_host

pytestmark = pytest.mark.slow

__all__ = ["port"]

IS_LISTED = "':0BB8 ' in open('/proc/net/tcp').read()"  # port 3000


def serves(switch, server, port):
    """Return whether a request from the host reaches the server's listener."""
    with come(port) as client:
        os.fchown(client.fileno(), switch.mode.program_owner.uid, -1)  # a forwarded port admits only that user
        client.sendall(b"GET / HTTP/1.1\r\nHost: web.localhost\r\n\r\n")
        return server("take(listener)[0].recv(3).decode()") == "GET"


def kill_port(switch, port, signal_number):
    """Signal what the tools name, which must be workers, and wait for their replacements."""
    roles = {pid: role for role, pid in status(switch)[0].items()}
    named = [roles.get(pid, str(pid)) for pid in named_on_host(port)]
    assert {role.partition("-")[0] for role in named} == {"worker"}
    kill(switch, *named, signal=signal_number)


def follow_advice(switch, label, port):
    """Run the command that `status` and the log recommend for a port, and wait until that is free."""
    [advice] = [text for text in switch.ask("status")["warnings"] if f"{label} has port {port}:" in text]
    assert advice in switch.cli("logs")
    [command] = re.findall("`appswitch (.*)`", advice)
    switch.cli(*command.split(), user=switch.mode.program_owner)
    until_free(port)
    assert advice not in switch.ask("status")["warnings"]


@pytest.mark.extended
@pytest.mark.parametrize("option", ["--expose={0}:{0}", "--open={0}", "--forward"])
def test_killing_a_ports_processes_harms_no_program(switch, own_actor, port, option):
    server, other, client = own_actor("web", options=[option.format(port)]), own_actor("other"), own_actor()
    server(f"listener = listen({port})")
    other("greet(listen(80), 'hello')")
    kill(switch, "keeper")
    kill(switch, "supervisor")
    assert serves(switch, server, port)
    assert switch.ask("status")["warnings"] == []
    for signal_number in (signal.SIGTERM, signal.SIGKILL):
        kill_port(switch, port, signal_number)
        assert client("hear('other', 80)") == "hello"
        assert serves(switch, server, port)
        assert f"web has port {port}" in switch.cli("status")
    follow_advice(switch, "web", port)


@pytest.mark.extended
@one_mode
@pytest.mark.parametrize("is_opened", [True, False], ids=["opened", "focused"])
def test_the_advice_frees_the_port_of_an_application(switch, python, port, is_opened):
    opening = f"open = {port}" if is_opened else ""
    (switch.work / "app.toml").write_text(f'name = "shop"\n[web]\nrun = "{python} -m http.server {port}"\n{opening}')
    user = switch.mode.program_owner
    switch.cli("app", "up", "-d", user=user)
    try:
        switch.wait_service("shop", port)
        switch.cli("app", "focus", user=user)
        kill_port(switch, port, signal.SIGKILL)
        follow_advice(switch, "shop/web", port)
    finally:
        switch.control("app", "down", user=user)


@pytest.mark.extended
@pytest.mark.parametrize("mode", modes.possible()[:1], ids=str)
def test_without_landlock_a_program_finds_neither_supervisor_nor_keeper(mode, appswitch_command, actor_file, python):
    without = ",".join(filter(None, ["landlock", os.environ.get("APPSWITCH_WITHOUT")]))
    with closing(Switch(mode, appswitch_command, {"APPSWITCH_WITHOUT": without})) as switch:
        switch.up("--workers", "1")
        with closing(start_actor(switch, actor_file.parent, python, "web")) as server:
            server("listener = listen(3000)")
            kill(switch, "worker-0")
            assert server.errno("listen(3000)") == "EADDRINUSE"
            worker = status(switch)[0]["worker-0"]
            assert [named - {worker} for named in named_inside(server, 3000)] == [{server.pid}] * 2
            server("listener.close(); listener = listen(3000)")


@pytest.mark.extended
def test_a_closed_listener_disappears_without_another_call(actor):
    server = actor("closing")
    server("listener = listen(3000)")
    time.sleep(1.5 * SWEEP_AFTER)  # lets the sweep pass that listen() has scheduled
    assert server(IS_LISTED)
    server("listener.close()")
    wait_until(lambda: not server(IS_LISTED), lambda: "the listener to disappear")


def test_the_copy_of_a_closed_listener_changes_no_bind(actor):
    server = actor("rebinding")
    server("listen(3000, '::', only6=0).close(); listen(3000).close(); listen(3000).close()")
    server("reusing = socket(); reusing.setsockopt(SOL_SOCKET, SO_REUSEADDR, 1); reusing.bind(('', 3000))")
    assert server.errno("socket().bind(('', 3000))") == "EADDRINUSE"


def test_only_a_port_that_the_program_has_named_costs_a_descriptor(actor):
    server = actor("counting")
    before = server("os.listdir('/proc/self/fd')")
    server("listener = listen(0); free = listener.getsockname()[1]; listener.close()")
    assert server("os.listdir('/proc/self/fd')") == before
    server("listener = listen(free)")
    assert named_inside(server, server("free")) == [{server.pid}] * 2


@pytest.mark.parametrize("limit", [800, 1024])
def test_accept_returns_the_last_descriptor_of_a_process(actor, limit):
    """By that number, memcached recognizes its limit."""
    server = actor(f"limited-{limit}")
    server(f"import resource; resource.setrlimit(resource.RLIMIT_NOFILE, [{limit}] * 2)")
    server("listener = listen(3000); client = call('127.0.0.1', 3000)")
    server(f"files = [os.dup(0)]\nwhile files[-1] < {limit - 2}: files.append(os.dup(0))")
    assert server("listener._accept()[0]") == limit - 1


def test_copies_of_closed_listeners_do_not_pile_up(actor):
    server = actor("reopening")
    server("kept = listen(2999)")
    counts = set()
    for _ in range(3):
        server("listener = listen(3000)")
        counts.add(server("len(os.listdir('/proc/self/fd'))"))
        assert named_inside(server, 3000) == named_inside(server, 2999) == [{server.pid}] * 2
        server("listener.close()")
        wait_until(lambda: not server(IS_LISTED), lambda: "the listener to disappear")
    assert len(counts) == 1


@pytest.mark.extended
@one_mode
def test_a_listener_that_was_handed_over_leaves_its_port_free(switch, own_actor):
    old, new = own_actor("web"), own_actor("web")
    old("web = listen(3000)")
    hand(old, new)
    switch.cli("drain", "--program", str(number_of(switch, old)))
    await_owner(switch, new, [3000])
    old("web.close()")
    wait_until(lambda: not old(IS_LISTED), lambda: "the listener to disappear")
    assert old.errno("listen(3000)") is None


@pytest.mark.extended
@one_mode
def test_a_listener_whose_worker_died_before_removing_it_leaves_its_port_free(new_switch, actor_file, python):
    switch = new_switch()
    switch.up("--workers", "1")
    with (
        closing(start_actor(switch, actor_file.parent, python, "web")) as server,
        closing(Table(RunDir(str(switch.run_dir)).table)) as table,
    ):
        server("listener = listen(3000)")
        worker = status(switch)[0]["worker-0"]
        os.kill(worker, signal.SIGSTOP)
        server("listener.close()")
        table.delete_services(table.services())  # as another worker does whose client is refused
        os.kill(worker, signal.SIGKILL)
        assert server.errno("listen(3000)") is None
