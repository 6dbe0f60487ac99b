"""Which transport a connection takes, and that `appswitch ps --connections` says so."""

import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from support.modes import Mode, Person
from support.program import Program, wait_until
from support.switch import Row, Switch

VIP = "100.64.77.7"

Ports = tuple[int, int]
"""The ports of a client and of its server. As in TCP, clients of different servers may have the same port."""

WITH_UNIX = {
    "plain": "unix",
    "dup_before": "unix",
    "epoll_elsewhere": "unix",
    "after_a_refusal": "unix",
    "with_options": "unix",
    "epoll_level_before": "unix",
    "epoll_edge_before": "unix",
    "epoll_oneshot_before": "unix",
    "epoll_exclusive_before": "unix",
    "epoll_in_a_dup": "unix",
    "epoll_that_is_a_dup": "unix",
    "epoll_in_an_epoll": "unix",
    "epoll_of_a_child": "unix",
    "epoll_oneshot_fired": "tcp",
    "epolls_too_many": "tcp",
    "fork_before": "tcp",
    "linger_of_zero": "tcp",
    "low_water_mark": "tcp",
}
"""Ways to make a connection (scenes/open_connections.py), and the transport of each with `--transport unix`."""


@pytest.fixture
def holding(python: str, scenes: Path) -> Callable[..., tuple[Program, dict[str, Ports]]]:
    """Starts a program that holds connections; gives it, and the connections' ports by the way they were made."""

    def start(
        switch: Switch, *options: str, ways: tuple[str, ...] = tuple(WITH_UNIX)
    ) -> tuple[Program, dict[str, Ports]]:
        program = switch.run(
            [python, scenes / "open_connections.py", *ways],
            ip=VIP,
            options=options,
            env={"SCENE_HOST": VIP},
            cwd=scenes,
            stdin=subprocess.PIPE,
        )

        def look() -> dict[str, Ports] | None:
            lines = [line.split() for line in program.output().splitlines()]
            assert program.returncode is None, program
            return {name: (int(own), int(peer)) for name, own, peer in lines} if len(lines) == len(ways) else None

        return program, wait_until(look, lambda: f"connections of {program}")

    return start


def transports(switch: Switch, ports: dict[str, Ports]) -> dict[str, str]:
    """The transport of each connection, for which both ends must say the same."""
    rows: list[Row] = switch.cli("ps", "--connections", "-o", "json")
    found = {}
    for name, (client_port, server_port) in ports.items():
        ends = f"{VIP}:{client_port}", f"{VIP}:{server_port}"
        [client] = [row for row in rows if (row["local"], row["peer"]) == ends and row["side"] == "client"]
        [server] = [row for row in rows if (row["peer"], row["local"]) == ends and row["side"] == "server"]
        assert client["transport"] == server["transport"]
        found[name] = client["transport"]
    return found


def test_transport_is_unix_wherever_that_is_possible(
    switch: Switch, holding: Callable[..., tuple[Program, dict[str, Ports]]]
) -> None:
    program, ports = holding(switch, "--transport", "unix")
    has_reader = switch.ask("status")["epoll_reader"]["in_use"]
    assert transports(switch, ports) == WITH_UNIX | ({"epolls_too_many": "unix"} if has_reader else {})
    counters = switch.cli("status", "-o", "json")["counters"]
    assert counters["unix"] >= sum(kind == "unix" for kind in WITH_UNIX.values())
    program.stdin.close()
    assert program.wait() == 0
    wait_until(lambda: switch.cli("ps", "--connections", "-o", "json") == [], lambda: "no connections")


@pytest.mark.extended
def test_transport_can_be_asked_for(
    switch: Switch, python: str, holding: Callable[..., tuple[Program, dict[str, Ports]]]
) -> None:
    for options in (("--transport", "tcp"), ()):
        _, ports = holding(switch, *options)
        assert set(transports(switch, ports).values()) == {"tcp"}
    the_service_asks_for_tcp(switch, python)


SERVER = """
import socket
server = socket.create_server(("", 7000))
accepted, _ = server.accept()
print(accepted.recv(9), flush=True)
accepted.recv(9)
"""
CLIENT = """
import socket
client = socket.create_connection(("server", 7000))
client.sendall(b"hello")
client.recv(1)
"""


def the_service_asks_for_tcp(switch: Switch, python: str) -> None:
    server = switch.run([python, "-c", SERVER], name="server", options=("--transport", "tcp"))
    switch.wait_service("server", 7000)
    switch.run([python, "-c", CLIENT], name="client", options=("--transport", "unix"))
    server.wait_output("hello")
    rows = switch.cli("ps", "--connections", "-o", "json")
    found = {(row["name"], row["transport"]) for row in rows if row["name"] in ("server", "client")}
    assert found == {("server", "tcp"), ("client", "tcp")}


@pytest.mark.extended
def test_a_low_limit_for_send_buffers_changes_nothing(
    mode: Mode,
    new_switch: Callable[..., Switch],
    python: str,
    compare: Callable[..., None],
    appswitch_command: Callable[[Person], Path],
    c_program: Callable[..., Path],
) -> None:
    """A library imitates net.core.wmem_max, which is the whole machine's. Only root's pairs can exceed it."""
    switch = new_switch()
    command = [str(appswitch_command(mode.switch_owner)), "up", *mode.up_options]
    preload = {"LD_PRELOAD": str(c_program("small_buffers", "-shared", "-fPIC"))}
    assert switch.start(command, "up", mode.switch_owner, preload).wait() == 0
    is_root = mode.switch_owner.uid == 0
    writing_first = "mebibyte_first", "ten_thousand_bytes_first", "thousand_hundreds_first", "written_before_accept"
    options = ("--transport", "unix" if is_root else "auto")
    compare(switch, "streams.py", *writing_first, "a_full_pipe_says_so", options=options)


@pytest.mark.slow
def test_up_sets_the_default_transport(new_switch: Callable[..., Switch], python: str) -> None:
    switch = new_switch()
    switch.up("--transport", "unix")
    for name, options in (("default", ()), ("chosen", ("--transport", "auto"))):
        server = switch.run([python, "-c", SERVER], name=name, options=options)
        switch.wait_service(name, 7000)
        switch.run([python, "-c", CLIENT.replace('"server"', repr(name))], options=options)
        server.wait_output("hello")
    rows = switch.cli("ps", "--connections", "-o", "json")
    found = {row["name"]: row["transport"] for row in rows if row["side"] == "server"}
    assert found == {"default": "unix", "chosen": "tcp"}
