"""Measures how long commands take: `make bench WHAT=commands`, as root.

AppSwitch has its compiled core, its launcher and its bytecode. Most of each time is that of Python's imports, which a
copy's delegate spares its daily commands. A Tab
that completes a program's name also asks the switch, as `ps` does.

The first `run` waits until the switch has imported the code of all its processes, which they then share in memory. The
switch also copies the files that it may load later, so that it survives their replacement, and tests the epoll reader.
A sandbox starts a monitor. With a profile, it also parses TOML and prepares a lasting home.
"""

import compileall
import os
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial

from appswitch.cli.main import COMMANDS
from support.command import command_for
from support.modes import ORDINARY

from ..harness import page
from ..harness.lab import Lab, need
from ..harness.paths import ROOT
from ..harness.procs import Unavailable
from ..harness.record import Run
from ..harness.switch import Switch
from ..report import commands as report
from . import daily, interfaces
from .sandbox import let_users_open_tun

#: A start is short and varies widely, so it is repeated this often in each round.
STARTS_PER_ROUND = 3


def time_command(lab: Lab, switch: Switch, words: str, pause: float = 0.0) -> float:
    """Return the milliseconds that a command takes in the project's folder. Each space in `words` separates two."""
    environment = {"PATH": "/usr/sbin:/usr/bin:/bin", "HOME": str(lab.folder / "home"), **switch.env}
    argv = [switch.executable, *words.split(" ")]
    user = {} if switch.user is None else ORDINARY.popen_arguments()
    time.sleep(pause)  # the kernel and the switch may still be removing the previous program
    started_at = time.perf_counter()
    with (errors := lab.folder / "errors").open("wb") as file:  # a sandbox's monitor would keep a pipe open
        streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.DEVNULL, "stderr": file}
        if subprocess.call(argv, cwd=lab.folder / "home/project", env=environment, **streams, **user):
            raise Unavailable(f"`appswitch {words}` failed: {errors.read_text()}")
    return 1000 * (time.perf_counter() - started_at)


def alternate(lab: Lab, case: str, samplers: Mapping[str, Callable[[], float]]) -> None:
    """Sample the cells in turn."""
    for _ in range(lab.settings.rounds * STARTS_PER_ROUND):
        for cell, sample in samplers.items():
            lab.results.add(case, cell, report.OWN, sample())


def measure_commands(lab: Lab, switch: Switch) -> None:
    timed = partial(time_command, lab, switch)

    def slowest(form: str) -> str:
        return max(map(form.format, COMMANDS), key=timed)

    with switch:
        lines = {
            report.TAB: slowest("completion --words -- {} "),
            report.HELP: slowest("{} --help"),
            report.VERSION: "--version",
            report.UP: "up",
        }
        alternate(lab, report.COMMANDS, {cell: partial(timed, words) for cell, words in lines.items()})


def measure_first_run(lab: Lab, own: Switch) -> None:
    def first_run(switch: Switch) -> float:
        try:
            return time_command(lab, switch, "run --name web -- true", pause=0.1)
        finally:
            time_command(lab, switch, "down --force")

    switches = {report.OWN: own}
    for variant in lab.comparisons:
        with lab.using(variant):
            switches[variant.name] = lab.switch()
    for _ in range(2 * lab.settings.rounds):
        for name, switch in switches.items():
            lab.results.add(report.FIRST_RUN, report.RUN, name, first_run(switch))


def measure_sandbox(lab: Lab, switch: Switch) -> None:
    """Measure an ordinary user's sandbox with a profile, under that user's switch. sandbox.py has other sandboxes."""
    let_users_open_tun()
    (profiles := lab.folder / "home/.config/appswitch/profiles").mkdir(parents=True)
    (profiles / "agent.toml").write_text('sandbox = true\negress-allow = ["files.example:443"]\n')
    lab.procs.run(["chown", "-R", f"{ORDINARY.uid}:{ORDINARY.gid}", str(lab.folder / "home")])
    with replace(lab.switch(user=ORDINARY.uid), executable=switch.executable) as own:
        start = partial(time_command, lab, own, "run --profile agent -- true", pause=0.1)
        alternate(lab, report.SANDBOX, {report.PROFILE: start})


CASES: dict[str, Callable[[Lab, Switch], None]] = {
    report.COMMANDS: measure_commands,
    report.FIRST_RUN: measure_first_run,
    report.SANDBOX: measure_sandbox,
    report.DAILY: lambda lab, _: daily.measure_alone(lab),
    report.CROWD: lambda lab, _: daily.measure_in_crowd(lab),
    report.PYTHON_API: lambda lab, _: interfaces.measure_python_api(lab),
    report.WINDOW: lambda lab, _: interfaces.measure_window(lab),
    report.COMPOSE: lambda lab, _: interfaces.measure_compose(lab),
}


def measure(lab: Lab, cases: Sequence[str]) -> None:
    if os.geteuid() != 0:
        raise Unavailable("this measures root's switch: run it with sudo")
    need("git")
    compileall.compile_dir(ROOT / "src", quiet=1)
    lab.procs.run(["git", "init", "-q", str(lab.folder / "home/project")])
    executable = str(command_for(ORDINARY, lab.folder))
    for case in cases:
        lab.say(case)
        CASES[case](lab, replace(lab.switch(), executable=executable))


def write(run: Run) -> dict[str, str]:
    return {report.FILE: report.markdown(run)}


PAGE = page.Page(report.NAME, list(CASES), measure, write, report.FILE, switches=[report.OWN])

if __name__ == "__main__":
    sys.exit(page.main(PAGE))
