"""No call costs more when there are ten times as many connections, listeners, threads, programs and workers.

Work is counted, not timed: the lines of Python, the system calls and the bytes read in the switch's processes.
"""

import contextlib
import socket
import statistics
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from appswitch.launch import epoll_filter, io_uring_filter, sandbox_filter
from appswitch.table.store import read_programs
from appswitch.trap.calls import HANDLERS
from support import modes, needs
from support.program import DEADLINE, wait_until
from support.switch import Switch
from system.scaling import operations
from system.scaling.meter import Meter, Work, counting_environment, has_grown
from system.scaling.operations import OPERATIONS, READING_DESCRIPTORS

WORKERS, PROGRAMS = 2, 3
#: At the usual size an operation costs the median of its rounds. At the larger size one round must be as cheap, which
#: leaves out timers, and work that is spread over many calls.
USUAL_ROUNDS, MAX_ROUNDS = 3, 10


def measure(switch: Switch, name: str, control: socket.socket, meter: Meter) -> Work:
    """Run an operation once."""

    def step(command: bytes) -> None:
        control.send(command)
        assert control.recv(1), f"{name} failed: {switch.describe()}"

    if name == "connect_after_program_starts":
        switch.check(["true"], name="passing", status=0)
        wait_until(lambda: all(row["name"] != "passing" for row in switch.ask("ps")), lambda: "its exit")
    step(name.encode())
    before = meter.read()
    step(b".")
    work = Work(*(after - start for after, start in zip(meter.read(), before, strict=True)))
    step(b".")
    return work


@contextlib.contextmanager
def crowd(switch: Switch, python: str, scale: int) -> Iterator[dict[str, socket.socket]]:
    """Start the programs, and yield the control sockets of the client and of the small client."""
    script = [python, operations.__file__]
    with contextlib.ExitStack() as stack:
        host = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        inherited = stack.enter_context(socket.create_connection(host.getsockname()))
        ours, theirs = zip(*(socket.socketpair(type=socket.SOCK_SEQPACKET) for _ in range(2)), strict=True)
        switch.run([*script, "server", str(scale)], name="server", ip=operations.SERVER_IP).wait_output("ready")
        port, fds = str(host.getsockname()[1]), [inherited.fileno()]
        client = [*script, "client", str(scale), port, str(inherited.fileno())]
        switch.run(client, name="client", options=["--host-port", port], stdin=theirs[0], pass_fds=fds)
        # Naming the server keeps it off the server's worker.
        switch.run([*script, "small", "0"], name="small", options=["--wait-for", "server:1"], stdin=theirs[1])
        for sock in theirs:
            sock.close()
        for sock in ours:
            stack.enter_context(sock).settimeout(DEADLINE)
        switch.wait_service("client", operations.OWN_PORT)
        for method, ip in operations.BALANCED.items():
            replicas = [*script, "replicas", str(scale)]
            switch.run(replicas, name=method, ip=ip, options=["--balance", method]).wait_output("ready")
        for number in range(PROGRAMS * scale):
            switch.run(["sleep", "infinity"], name=f"bystander-{number}")
        total = 3 + len(operations.BALANCED) + PROGRAMS * scale
        wait_until(lambda: len(switch.ask("ps")) == total or None, switch.describe)
        yield dict(zip(("client", "small"), ours, strict=True))


@contextlib.contextmanager
def at_scale(switch: Switch, python: str, scale: int, counts: Path) -> Iterator[Callable[[str], Work]]:
    """Start a switch of this size, and yield a function that measures an operation in the process that serves it."""
    up = [*switch.command_line([])[:1], "up", *switch.mode.up_options, "--workers", str(WORKERS * scale)]
    assert switch.start(up, "up", switch.mode.switch_owner, counting_environment(counts)).wait() == 0
    with crowd(switch, python, scale) as controls, contextlib.ExitStack() as stack:
        pids = {row["role"]: row["pid"] for row in switch.ask("status")["processes"]}
        roles = {row["name"]: f"worker-{row['worker']}" for row in read_programs(str(switch.run_dir / "table"))}
        assert roles["server"] not in (roles["client"], roles["small"])
        meters = {role: Meter(pids[role], counts, stack) for role in {"relay", roles["client"], roles["small"]}}

        def run(name: str) -> Work:
            caller = "small" if name in READING_DESCRIPTORS else "client"
            return measure(switch, name, controls[caller], meters["relay" if name.startswith("udp") else roles[caller]])

        yield run


def test_every_handler_has_an_operation() -> None:
    """A sandbox's checks of a process ID are exempt: they read two namespaces, and no list. Nor do io_uring's.

    test_trap_epoll.py covers the trap of epoll_ctl().
    """
    assert not HANDLERS.keys() - {
        *epoll_filter.TRAPPED,
        *io_uring_filter.TRAPPED,
        *sandbox_filter.TRAPPED,
        *OPERATIONS,
        *(name.partition("_")[0] for name in OPERATIONS),
    }


@pytest.mark.extended
@pytest.mark.same_without_core
@pytest.mark.parametrize("without", ["", "core"], ids=["core", "python"])
@pytest.mark.parametrize("mode", modes.possible()[:1], ids=str)
def test_no_call_costs_more_at_ten_times_the_size(
    new_switch: Callable[..., Switch], python: str, without: str, tmp_path: Path
) -> None:
    needs.need("strace")
    env, usual, grown = {"APPSWITCH_WITHOUT": without}, {}, []
    with at_scale(new_switch(env=env), python, 1, tmp_path) as run:
        for name in OPERATIONS:
            rounds = [run(name) for _ in range(USUAL_ROUNDS)]
            usual[name] = Work(*map(statistics.median_low, zip(*rounds, strict=True)))
    assert all(usual["listen"][:3]), "a counter does not work"
    with at_scale(new_switch(env=env), python, 10, tmp_path) as run:
        for name in OPERATIONS:
            if all(has_grown(usual[name], large := run(name)) for _ in range(MAX_ROUNDS)):
                grown.append(f"{name}: {usual[name]} -> {large}")
    assert not grown, "\n".join(grown)
