"""Measures the commands of a developer's day, for `commands.py`: with one copy, and among many copies and programs.

Each variant of `--compare` has its own switch and folders, and all take their turns in each round.
"""

import re
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from http import HTTPStatus
from pathlib import Path
from urllib.error import HTTPError
from urllib.parse import urljoin
from urllib.request import HTTPCookieProcessor, ProxyHandler, build_opener

from appswitch.client import Client
from appswitch.linux.process import procfs
from appswitch.model.apps.app_tags import RUNNER

from ..harness.lab import Lab
from ..harness.paths import PROGRAMS
from ..harness.procs import Unavailable, until
from ..harness.switch import Switch
from ..report import commands as report

SERVER = sys.executable, "-IS", str(PROGRAMS / "peer.py"), "server", "127.0.0.1", "45173", "blocking"
_TALKER = """
import socket, sys
listener = socket.create_server(("127.0.0.1", 0))
ends = socket.create_connection(listener.getsockname()), listener.accept()
sys.stdin.read()
"""
#: The megabytes that a start command prints, in lines of 100 bytes.
OUTPUT_SIZE = 30
_MAP_PATHS = ("v1/status", "v1/services", "v1/programs", "v1/traffic", "copies.json")


class Desk:
    """One variant's switch, and the folders of its copies."""

    def __init__(self, switch: Switch) -> None:
        self.switch = switch
        self.api = Client(str(switch.run_dir))
        self._home = switch.run_dir.with_name(f"{switch.run_dir.name}-home")
        self.environment = {"PATH": "/usr/sbin:/usr/bin:/bin", "HOME": str(self._home), **switch.env}

    def time(self, *words: str, folder: str = "shop") -> float:
        """Return the milliseconds that `appswitch` takes with these arguments."""
        return self.time_program([self.switch.executable, *words], folder)

    def time_program(self, argv: list[str], folder: str = "shop") -> float:
        (place := self._home / folder).mkdir(parents=True, exist_ok=True)
        with (errors := self._home / "errors").open("wb") as file:
            streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.DEVNULL, "stderr": file}
            started_at = time.perf_counter()
            if subprocess.call(argv, cwd=place, env=self.environment, **streams):
                raise Unavailable(f"`{' '.join(argv)}` failed: {errors.read_text()}")
        return 1000 * (time.perf_counter() - started_at)

    def start(self, folder: str) -> None:
        self.time("app", "up", "-d", "--", *SERVER, folder=folder)

    def keep_running(self, stack: ExitStack, *words: str, folder: str = "shop") -> str:
        """Start a command that runs until `stack` is closed, and return the first line of its output with a URL."""
        argv, place = [self.switch.executable, *words], self._home / folder
        streams = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        process = stack.enter_context(subprocess.Popen(argv, cwd=place, env=self.environment, text=True, **streams))
        stack.callback(process.terminate)
        if (line := next((line for line in process.stdout if "://" in line), None)) is None:
            raise Unavailable(f"`{' '.join(argv)}` printed no URL")
        return line

    def open_map(self, stack: ExitStack) -> Callable[[], None]:
        """Start `appswitch ui`, and return a function that asks it for all that the page's listings need."""
        [link] = re.findall(r"http://\S+", self.keep_running(stack, "ui", "--no-browser"))
        browser = build_opener(ProxyHandler({}), HTTPCookieProcessor())
        with browser.open(link) as reply:
            page = urljoin(link, reply.headers["Refresh"].partition("url=")[2])

        def refresh() -> None:
            for path in _MAP_PATHS:
                try:
                    with browser.open(page + path) as reply:
                        reply.read()
                except HTTPError as error:
                    if error.code != HTTPStatus.NOT_FOUND:  # an earlier release may not have the path
                        raise

        return refresh

    def keep_connection(self, stack: ExitStack) -> None:
        """Start a program that is connected to itself, so that listings have a connection to look for."""
        argv = [self.switch.executable, "run", "--name", "talker", "--", sys.executable, "-ISc", _TALKER]
        stack.enter_context(subprocess.Popen(argv, stdin=subprocess.PIPE, env=self.environment))

    def output_rate(self) -> float:
        """Return the MB/s at which a foreground start command's output passes, without the time of an empty one."""
        line = f"yes {'x' * 99} | head -c {{}}000000"
        empty, full = (self.time("app", "up", "--", line.format(size), folder="flood") for size in (0, OUTPUT_SIZE))
        return 1000 * OUTPUT_SIZE / (full - empty)

    def memory(self) -> float:
        """Return the MiB of PSS of the switch and of the copies' runners."""
        variable = f"HOME={self._home}"
        named = (pid for pid in procfs.processes() if procfs.process_name(pid) == RUNNER)
        pids = [*self.switch.pids(), *(pid for pid in named if variable in procfs.environment(pid))]
        rollups = (Path(f"/proc/{pid}/smaps_rollup").read_text() for pid in pids)
        return sum(int(text.partition("\nPss:")[2].split()[0]) for text in rollups) / 1024


@contextmanager
def open_desks(lab: Lab) -> Iterator[dict[str, Desk]]:
    """Yield each variant's desk by its name, with one copy up."""
    with ExitStack() as stack:
        desks = {}
        for variant in lab.variants([report.OWN]):
            with lab.using(variant):
                desks[variant.name] = desk = Desk(stack.enter_context(lab.switch()))
            stack.callback(desk.time, "app", "down", "--all")
            desk.start("shop")
            desk.keep_connection(stack)
        yield desks


def _samplers(desk: Desk, stack: ExitStack) -> dict[str, Callable[[], float]]:
    """Return the commands in an order that leaves the copy up."""
    return {
        report.PYTHON: partial(desk.time_program, [sys.executable, "-c", "pass"]),
        report.APP_RUN: partial(desk.time, "app", "run", "--", "true"),
        report.APP_PS: partial(desk.time, "app", "ps"),
        report.APP_LOGS: partial(desk.time, "app", "logs"),
        report.APP_DOWN: partial(desk.time, "app", "down"),
        report.APP_UP: partial(desk.time, "app", "up", "-d"),
        report.PS: partial(desk.time, "ps"),
        report.STATUS: partial(desk.time, "status"),
        report.APP_PS_ALL: partial(desk.time, "app", "ps", "--all"),
        report.APP_FOCUS: partial(desk.time, "app", "focus"),
        report.SERVICES: partial(desk.time, "services"),
        report.INSPECT: partial(desk.time, "inspect", "shop"),
        report.PROGRAMS_QUERY: partial(_time_call, desk.api.programs),
        report.TRAFFIC_QUERY: partial(_time_call, desk.api.traffic),
        report.METRICS_QUERY: partial(_time_call, desk.api.metrics),
        report.MAP: partial(_time_call, desk.open_map(stack)),
        **{f"`{line}`": partial(desk.time, *line.split()) for line in report.OTHER_LINES},
    }


def _time_call(call: Callable[[], object]) -> float:
    started_at = time.perf_counter()
    call()
    return 1000 * (time.perf_counter() - started_at)


def _time_commands(lab: Lab, case: str, desks: dict[str, Desk]) -> None:
    with ExitStack() as stack:
        samplers = {name: _samplers(desk, stack) for name, desk in desks.items()}
        for _ in range(2 * lab.settings.rounds):
            for name, cells in samplers.items():
                for cell, sample in cells.items():
                    time.sleep(0.05)  # the kernel and the switch may still be removing the previous program
                    lab.results.add(case, cell, name, sample())


def measure_alone(lab: Lab) -> None:
    with open_desks(lab) as desks:
        _time_commands(lab, report.DAILY, desks)
        for _ in range(lab.settings.rounds):
            for name, desk in desks.items():
                lab.results.add(report.COSTS, report.OUTPUT, name, desk.output_rate())


def measure_in_crowd(lab: Lab) -> None:
    with open_desks(lab) as desks, ExitStack() as stack:
        for name, desk in desks.items():
            before = desk.memory()
            for number in range(1, report.COPIES):
                desk.start(f"copy{number}")
            lab.results.add(report.COSTS, report.MEMORY, name, (desk.memory() - before) / (report.COPIES - 1))
            _start_programs(stack, desk, report.PROGRAMS - report.COPIES - 1)
        _time_commands(lab, report.CROWD, desks)


def _start_programs(stack: ExitStack, desk: Desk, count: int) -> None:
    """Start programs that end with their input."""
    for number in range(count):
        argv = [desk.switch.executable, "run", "--name", f"idle{number}", "--", "cat"]
        stack.enter_context(subprocess.Popen(argv, stdin=subprocess.PIPE, env=desk.environment))
    until(lambda: desk.switch.status()["programs"] >= report.PROGRAMS, "the programs' start", 120.0, pause=0.5)
