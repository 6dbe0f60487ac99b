"""Measures how long commands take, beside earlier releases: `make bench WHAT=commands`, as root.

Each version has its compiled core, its launcher and its bytecode. The variants of a row take turns.
"""

from __future__ import annotations

import compileall
import os
import re
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from pathlib import Path

from appswitch.cli.main import COMMANDS
from support.command import command_for
from support.modes import MYSELF, ORDINARY
from support.released import Versions

from ..harness import page
from ..harness.lab import Lab, need
from ..harness.paths import ROOT
from ..harness.procs import Unavailable, until
from ..harness.record import Run
from ..harness.switch import Switch, pss_kib
from ..host.footprint import SETTLE_S
from ..report import commands as report
from ..report.commands import LAST, OLDER, TODAY
from .sandbox import let_users_open_tun

#: A start is short and varies widely, so it is repeated this often in each round.
STARTS_PER_ROUND = 3
_NGINX = """
daemon off; pid {pid}; error_log stderr; events {{}}
http {{ access_log off; server {{ listen 80; return 200 hello; }} }}
"""

#: A switch that is not started yet, for each version.
Switches = Mapping[str, Switch]
#: The function that takes one sample, for each cell and version.
Samplers = dict[tuple[str, str], Callable[[], float]]


def install(lab: Lab, version: str, today: Path) -> str:
    """Build a released version for the interpreter of today's command, and return its command."""
    versions = Versions(lambda _: today, lab.folder, version)
    versions.build_native()
    script = versions.released(MYSELF)
    script.write_text(script.read_text().replace("appswitch.cli.main", "appswitch.__main__"))  # as installers have it
    compileall.compile_dir(script.parents[1] / "src", quiet=1)
    return str(script)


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


def alternate(lab: Lab, case: str, samplers: Samplers, per_round: int = STARTS_PER_ROUND) -> None:
    samples = defaultdict(list)
    for _ in range(lab.settings.rounds * per_round):
        for key, sample in samplers.items():
            samples[key].append(sample())
    for (cell, version), values in samples.items():
        lab.results.put(case, cell, version, values)


def measure_commands(lab: Lab, switches: Switches) -> None:
    def slowest(switch: Switch, form: str) -> str:
        return max(map(form.format, COMMANDS.keys() - {"profile"}), key=partial(time_command, lab, switch))

    samplers: Samplers = {}
    with switches[TODAY], switches[LAST]:
        for version in (TODAY, LAST):
            switch = switches[version]
            lines = {
                report.PS: "ps",
                report.TAB: slowest(switch, "completion --words -- {} "),
                report.HELP: slowest(switch, "{} --help"),
                report.VERSION: "--version",
                report.UP: "up",
            }
            samplers |= {(cell, version): partial(time_command, lab, switch, words) for cell, words in lines.items()}
        alternate(lab, report.COMMANDS, samplers)


def measure_first_run(lab: Lab, switches: Switches) -> None:
    def first_run(switch: Switch) -> float:
        try:
            return time_command(lab, switch, "run --name web -- true", pause=0.1)
        finally:
            time_command(lab, switch, "down --force")

    samplers: Samplers = {(report.RUN, version): partial(first_run, switch) for version, switch in switches.items()}
    alternate(lab, report.FIRST_RUN, samplers, per_round=2)


def measure_sandboxes(lab: Lab, switches: Switches) -> None:
    """Measure an ordinary user's sandboxes, under that user's switch."""
    let_users_open_tun()
    switches = {
        key: replace(lab.switch(user=ORDINARY.uid), executable=each.executable) for key, each in switches.items()
    }
    (sites := lab.folder / "home/sites.txt").write_text("files.example:443\n")
    (profiles := lab.folder / "home/.config/appswitch/profiles").mkdir(parents=True)
    (profiles / "agent.toml").write_text('sandbox = true\negress-allow = ["files.example:443"]\n')
    lab.procs.run(["chown", "-R", f"{ORDINARY.uid}:{ORDINARY.gid}", str(lab.folder / "home")])
    options = {(report.PROFILE, TODAY): "--profile agent"}
    for version in (TODAY, LAST):
        options[report.LIST_FILE, version] = f"--sandbox --egress-allow @{sites}"
        options[report.LAUNCHER, version] = "--sandbox --egress-allow files.example:443"
    samplers: Samplers = {
        (cell, version): partial(time_command, lab, switches[version], f"run {words} -- true", pause=0.1)
        for (cell, version), words in options.items()
    }
    with switches[TODAY], switches[LAST]:
        alternate(lab, report.SANDBOX, samplers)


def measure_placement(lab: Lab, switches: Switches) -> None:
    """Measure a client of the older of two servers. Without a hint, the switch would keep it from the newer one."""
    need("nginx", "wrk")

    def rate(switch: Switch, argument: str, variables: Mapping[str, str]) -> float:
        time.sleep(SETTLE_S)  # a worker that is still busy would be avoided anyway
        load = switch.run("sh", "-c", f"wrk -t1 -c16 -d1 -H 'Connection: close' {argument}")
        return float(re.findall(r"Requests/sec:\s*(\S+)", lab.procs.run(load, env={**switch.env, **variables}))[0])

    with replace(switches[TODAY], options=["--workers=2"]) as switch, ExitStack() as servers:
        for name in ("web", "other"):
            (config := lab.folder / f"{name}.conf").write_text(_NGINX.format(pid=lab.folder / f"{name}.pid"))
            nginx = switch.run("nginx", "-e", "stderr", "-c", str(config), name=name)
            servers.callback(lab.procs.stop, lab.procs.spawn(nginx, env=switch.env))
            time_command(lab, switch, f"wait {name}:80")
        samplers: Samplers = {
            (report.IN_VARIABLE, TODAY): partial(rate, switch, "$URL", {"URL": "http://web/"}),
            (report.IN_ARGUMENT, TODAY): partial(rate, switch, "http://web/", {}),
        }
        alternate(lab, report.PLACEMENT, samplers, per_round=1)


def measure_memory(lab: Lab, switches: Switches) -> None:
    def idle_mib(switch: Switch) -> float:
        with switch:
            program = lab.procs.spawn(switch.run("sleep", "1000"), env=switch.env)
            until(lambda: Path(f"/proc/{program.pid}/comm").read_text() == "sleep\n", "the start of an idle program")
            pids = list(switch.pids())
            time.sleep(SETTLE_S)
            size = pss_kib(pids) / 1024
            lab.procs.stop(program)
        return size

    for version in (TODAY, LAST):
        lab.results.put(report.MEMORY, report.IDLE, version, [idle_mib(switches[version])])


CASES = {
    report.COMMANDS: measure_commands,
    report.FIRST_RUN: measure_first_run,
    report.SANDBOX: measure_sandboxes,
    report.PLACEMENT: measure_placement,
    report.MEMORY: measure_memory,
}


def measure(lab: Lab, cases: Sequence[str]) -> None:
    if os.geteuid() != 0:
        raise Unavailable("this measures root's switch: run it with sudo")
    need("git")
    compileall.compile_dir(ROOT / "src", quiet=1)
    lab.procs.run(["git", "init", "-q", str(lab.folder / "home/project")])
    today = command_for(ORDINARY, lab.folder)
    executables = {TODAY: str(today), LAST: install(lab, LAST, today), OLDER: install(lab, OLDER, today)}
    for case in cases:
        lab.say(case)
        CASES[case](lab, {version: replace(lab.switch(), executable=path) for version, path in executables.items()})


def write(run: Run) -> dict[str, str]:
    return {report.FILE: report.markdown(run)}


PAGE = page.Page(report.NAME, list(CASES), measure, write, report.FILE)

if __name__ == "__main__":
    sys.exit(page.main(PAGE))
