"""Under root's switch, a connect or listen costs the same with thousands of sockets and many epolls. Work is counted.

Without the epoll reader, a connect within the host still does, and so does that of a socket that is in no epoll yet.
`status` names the programs that pay more.
"""

import contextlib
import os
import select
import signal
import socket
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from appswitch.linux.arch import NR
from appswitch.linux.process import procfs
from appswitch.model.serving.slow_paths import MANY_WAITING_THREADS
from appswitch.trap.slow_paths import REPORT_AFTER
from support import modes, needs
from support.program import DEADLINE, wait_until
from support.switch import Switch
from system.scaling import large_server
from system.scaling.meter import Meter, Work, counting_environment, has_grown

pytestmark = [
    pytest.mark.extended,
    pytest.mark.same_without_core,
    pytest.mark.skipif(os.geteuid() != 0, reason="the epoll reader needs root"),
    pytest.mark.parametrize("mode", [modes.MODES[0]], ids=str),
    pytest.mark.starts_first,
]

#: The address that the tests' network namespace has besides loopback.
OUTSIDE = "192.0.2.2"
WAYS = ("before", "after", "last_epoll", "new_epoll", "child_before", "child_after")
OPERATIONS = [*(f"{way} {where}" for way in WAYS for where in ("outside", "local")), "listen"]
MAX_ROUNDS = 10


class LargeServer:
    """A switch with one worker, a server and a client. A call runs one of the client's functions."""

    def __init__(self, switch: Switch, python: str, counts: Path, stack: contextlib.ExitStack) -> None:
        needs.need("strace")
        self.switch, self._counts = switch, counts
        up = [*switch.command_line([])[:1], "up", "--workers", "1"]
        assert switch.start(up, "up", switch.mode.switch_owner, counting_environment(counts)).wait() == 0
        outside = stack.enter_context(socket.create_server((OUTSIDE, 0), backlog=1000))
        script = [python, large_server.__file__]
        pairs = ["--transport", "unix"]  # TCP would leave the client's socket in its epolls
        switch.run([*script, "server"], name="server", ip=large_server.LOCAL[0], options=pairs).wait_output("ready")
        [self._server] = (row["pid"] for row in switch.ask("ps"))
        self._control, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        stack.enter_context(self._control).settimeout(DEADLINE)
        with theirs:
            arguments = ["client", OUTSIDE, str(outside.getsockname()[1])]
            self.client = switch.run([*script, *arguments], name="large", stdin=theirs)
        [self.worker] = (row["pid"] for row in switch.ask("status")["processes"] if row["role"].startswith("worker"))

    def __call__(self, command: str) -> None:
        self._control.send(command.encode())
        assert self._control.recv(1), f"{command} failed: {self.client}"

    @contextlib.contextmanager
    def metered(self) -> Iterator[Callable[[str], Work]]:
        """Yield a function that runs an operation, and returns the worker's work for it."""

        def read_meter() -> Work:
            # The worker also answers the server's calls for a connection, which may come after the client has finished.
            wait_until(lambda: procfs.system_call(self._server) == NR.accept4, lambda: "the server's next accept()")
            return meter.read()

        def measure(operation: str) -> Work:
            before = read_meter()
            self(operation)
            return Work(*(after - start for after, start in zip(read_meter(), before, strict=True)))

        with contextlib.ExitStack() as stack:
            meter = Meter(self.worker, self._counts, stack)
            yield measure

    def grown(self, operations: list[str]) -> dict[str, tuple[Work, Work]]:
        """Make the client large, and return the operations that then cost more in each of several rounds."""

        def is_dearer(small: Work, large: Work) -> bool:
            return large.epoll_searches > 0 or has_grown(small, large)

        with self.metered() as measure:
            small = {operation: [measure(operation) for _ in range(2)][-1] for operation in operations}
            self("grow")
            grown = {}
            for operation in operations:
                if all(is_dearer(small[operation], large := measure(operation)) for _ in range(MAX_ROUNDS)):
                    grown[operation] = small[operation], large
            return grown

    def change_during_connect(self, where: str, before: int, after: int) -> None:
        """Change a socket's registration after the worker has read it, and check that the change is kept."""
        status = Path(f"/proc/{self.worker}/status")
        wait_until(lambda: "TracerPid:\t0\n" in status.read_text(), lambda: "the previous strace to detach")
        log = self._counts / "stops"
        stop = ["strace", "-qq", "-o", log, "-e", "trace=bpf", "-e", "inject=bpf:signal=STOP:when=1"]
        with subprocess.Popen([*stop, f"-p{self.worker}"]) as tracer:
            try:
                wait_until(lambda: f"TracerPid:\t{tracer.pid}\n" in status.read_text(), lambda: "strace")
                self(f"begin {where} {before}")
                wait_until(lambda: "stopped by SIGSTOP" in log.read_text(), lambda: "the worker's first reading")
                self(f"change {before} {after}")
            finally:
                os.kill(self.worker, signal.SIGCONT)
                tracer.terminate()
        self(f"finish {after}")

    def warnings(self) -> list[str]:
        return self.switch.ask("status")["warnings"]


@pytest.fixture
def start(new_switch: Callable[..., Switch], python: str, tmp_path: Path) -> Iterator[Callable[[str], LargeServer]]:
    with contextlib.ExitStack() as stack:
        yield lambda without: LargeServer(new_switch(env={"APPSWITCH_WITHOUT": without}), python, tmp_path, stack)


@pytest.mark.parametrize("without", ["", "core"], ids=["core", "python"])
def test_with_the_reader_size_costs_nothing_and_no_change_is_lost(
    start: Callable[[str], LargeServer], without: str
) -> None:
    large = start(without)
    assert large.switch.ask("status")["epoll_reader"] == {"in_use": True, "reason": None}
    assert large.grown(OPERATIONS) == {}

    # For the outside, Python reads the old socket only after the program has the new one.
    for where in ("local",) if without else ("local", "outside"):
        large(f"beside_changes {where}")
        for before, after in ((select.EPOLLIN, select.EPOLLOUT), (select.EPOLLIN, 0), (0, select.EPOLLIN)):
            large.change_during_connect(where, before, after)
    large(f"repeat {REPORT_AFTER} before outside")
    assert large.warnings() == []
    assert large.switch.ask("status")["counters"]["faults"] == 0


@pytest.mark.parametrize("without", ["epoll-reader", "epoll-reader,core"], ids=["core", "python"])
def test_without_the_reader_local_connects_stay_cheap_and_status_names_the_rest(
    start: Callable[[str], LargeServer], without: str
) -> None:
    large = start(without)
    reason = "APPSWITCH_WITHOUT names epoll-reader"
    assert large.switch.ask("status")["epoll_reader"] == {"in_use": False, "reason": reason}
    large(f"repeat {REPORT_AFTER} before outside")
    assert large.warnings() == []

    assert large.grown(["before local", "after local", "child_after local"]) == {}
    large(f"repeat {REPORT_AFTER} after local")
    assert large.warnings() == []

    large(f"repeat {REPORT_AFTER} after outside")
    [warning] = large.warnings()
    assert warning.startswith("large may be slow, because each connect to the outside")
    assert "use a switch of root's" in warning
    large.client.kill()
    wait_until(lambda: not list((large.switch.run_dir / "state").glob("slow-*")), lambda: "the report's removal")
    assert large.warnings() == []


@pytest.mark.parametrize(
    "without",
    ["", "epoll-probe", "core", "core,epoll-probe"],
)
def test_the_probe_saves_the_search_of_a_large_epoll_and_changes_no_result(
    start: Callable[[str], LargeServer], without: str
) -> None:
    large = start(f"epoll-reader,{without}")
    large("grow 1")
    large("repeat 2 after outside")
    with large.metered() as measure:
        work = measure(f"repeat {REPORT_AFTER} after outside")
        large("beside_a_waiter outside")  # strace slows the worker, which gives a wrong event time to arrive
    if "epoll-probe" in without:
        assert work.epoll_searches == 2 * REPORT_AFTER
        assert len(large.warnings()) == 1
    else:
        assert work.epoll_searches == 0
        assert large.warnings() == []

    for way in ("shared", "registered_duplicate", *WAYS, "renumbered_epoll"):
        large(f"repeat 2 {way} outside")
    for events in (0, select.EPOLLIN | select.EPOLLET):
        large(f"begin outside {events}")
        large(f"finish {events}")
    assert large.switch.ask("status")["counters"]["faults"] == 0


def test_status_names_what_stays_slow_with_the_reader(start: Callable[[str], LargeServer]) -> None:
    large = start("")
    large("grow")
    large(f"repeat {REPORT_AFTER} duplicate outside")
    large(f"wait_in_accept {MANY_WAITING_THREADS}")
    wait_until(lambda: len(large.warnings()) == 2, large.warnings)
    duplicates, threads = large.warnings()
    assert duplicates.endswith("duplicate a socket only after that call, or keep fewer descriptors in one process")
    assert "root" not in duplicates
    assert threads.endswith("let fewer threads wait there")
    shown = " ".join(large.switch.cli("status").split())
    assert "epoll reader in use" in shown
    assert f"warning {threads}" in shown
