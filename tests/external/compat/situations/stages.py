"""Arranges a situation in a lane, and runs trials there. The trials share the switches and the server."""

import contextlib
import shutil
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from support.command import installed_command
from support.constants import environment_with
from support.delay import delaying
from support.hosts import Host, Hosts, real_address

from ..lanes import LANES, Place
from ..scene import Scene
from .runs import words
from .trial import REFUSING_INSTANCE, THREE_HOSTS, Outcome, Run, Situation, Trial

SOURCES = Path(__file__).with_name("src")
PORTS = (22, 80, 389, 1883, 3306, 6379)
DELAY = 0.05
"""Seconds that packets take to the failed instance, so that its refusal arrives after connect() has returned."""
SEARCH = 5.0
"""Seconds for which runs that miss the failed instance are repeated. An abandoned connect hides it briefly."""

Stage = Callable[[Run], str]
"""Performs a run in the situation, and returns its result."""


def perform(trials: Sequence[Trial], lane: str, tools: Path, runs: int) -> Iterator[Outcome]:
    """Run each of these trials, which are of one situation, so many times."""
    [situation] = {trial.situation for trial in trials}
    stage = _failed_instance(situation, tools) if lane == THREE_HOSTS else _one_server(situation, lane, tools)
    with stage as attempt:
        for trial in trials:
            results = [attempt(trial.run) for _ in range(runs)]
            yield Outcome(trial, lane, runs, tuple(filter(None, results)))


def build(trials: Sequence[Trial], tools: Path) -> None:
    """Compile the programs of these trials that need it."""
    for command in {trial.build for trial in trials if trial.build}:
        subprocess.run(words(command, tools), cwd=SOURCES, stdout=subprocess.DEVNULL, check=True)


@contextlib.contextmanager
def _one_server(situation: Situation, lane: str, tools: Path) -> Iterator[Stage]:
    with LANES[lane](lambda person: installed_command()) as place:
        scene = _scene_with_server(place, situation, tools)
        yield lambda run: run(scene)


@contextlib.contextmanager
def _failed_instance(situation: Situation, tools: Path) -> Iterator[Stage]:
    """Give the server a second instance on a third host, which refuses or drops every SYN, and is tried first."""
    with _cluster_that_forgets_failures() as hosts:
        clients, healthy, failed = hosts
        scene = _scene_with_server(Place(healthy, clients, hosts.bridge), situation, tools)
        failed.run([scene.python, SOURCES / "server.py", situation.behaviour], name="web", options=["--weight=1000"])
        clients.wait_service("web", count=2 * len(PORTS))
        ports = ", ".join(str(real_address(row)[1]) for row in failed.services("web") if _is_on(failed, row))
        verdict = "reject with tcp reset" if situation is REFUSING_INSTANCE else "drop"
        failed.namespace.drop(f"tcp dport {{ {ports} }} tcp flags == syn", verdict=verdict)

        def meet_it(run: Run) -> str:
            deadline = None
            while deadline is None or time.monotonic() < deadline:
                before = failed.namespace.dropped()
                result = run(scene)
                if result or failed.namespace.dropped() > before:
                    return result
                deadline = deadline or time.monotonic() + SEARCH
            return "it never tried the failed instance"

        with delaying(failed.namespace, DELAY, DELAY):
            yield meet_it


def _is_on(host: Host, service: dict[str, str]) -> bool:
    return real_address(service)[0] == host.member_address()


@contextlib.contextmanager
def _cluster_that_forgets_failures() -> Iterator[Hosts]:
    """Start three hosts. Normally a switch avoids a failed instance for a while, so only one run would meet it."""
    with tempfile.TemporaryDirectory() as folder:
        env = environment_with(Path(folder), {"peer.hosts._FAILURE_PENALTY": 0.0})
        with contextlib.closing(Hosts(3, lambda person: installed_command())) as hosts:
            hosts[0].up("--node-interface", "eth0", "--workers", "1", env=env)
            token = hosts[0].token()
            hosts.at_once(lambda host: host.up("--join", token, "--workers", "1"), [hosts[1], hosts[2]])
            yield hosts


def _scene_with_server(place: Place, situation: Situation, tools: Path) -> Scene:
    scene = Scene(place, tools)
    for directory in {scene.work, scene.client_work}:
        for source in SOURCES.glob("*.*"):
            shutil.copy(source, directory)
    scene.server("web", [scene.python, "server.py", situation.behaviour], *PORTS)
    return scene
