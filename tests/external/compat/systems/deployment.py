"""Runs a system on hosts that each have a copy of its folder, with the commands that its user would type."""

import contextlib
import os
import pwd
import re
import secrets
import shlex
import shutil
import signal
from collections.abc import Iterator
from pathlib import Path

from support.command import command_for
from support.hosts import Host, Hosts
from support.modes import MODES, MYSELF, Mode, Person
from support.program import wait_until
from support.switch import PATH, pids_with_environment

from .catalog import System

#: Seconds for one command. Airflow needs minutes to start on a small and busy machine.
_TIMEOUT = 600.0
#: A warning of a command, or one about a part.
_WARNING = re.compile(r"(?m)^(?:appswitch:|\S+ +\*) warning: .*")
#: PostgreSQL and Slurm need a user who is in /etc/passwd.
_USER = Person(*pwd.getpwnam("nobody")[2:4])
_MODE = Mode("nobody under root's switch", MYSELF, _USER, MODES[2].up_options)


class Deployment:
    """A system's folders on hosts whose switches are up. `hosts` has those that are not lost, by name."""

    def __init__(self, system: System, lab: Hosts, public: Path) -> None:
        self.hosts = dict(zip("abc", lab, strict=False))
        self._folder = system.folder
        self._path = f"{public}/venv/bin:{command_for(_USER, public / 'appswitch').parent}:{PATH}"
        variables = "".join(f"{name}={secrets.token_hex(64)}\n" for name in system.secrets)
        for host in lab:
            folder = host.work / system.folder
            for source in system.sources:
                shutil.copytree(source, folder, dirs_exist_ok=True, ignore=shutil.ignore_patterns(".*"))
            (folder / ".env").write_text(variables)
            for path in (folder, *folder.rglob("*")):
                _USER.give(path)

    def run(self, name: str, command: str) -> str:
        """Return the output of a command in the folder on a host. It must succeed, and AppSwitch must not warn."""
        host = self.hosts[name]
        program = host.start(shlex.split(command), "app", _USER, {"PATH": self._path}, cwd=host.work / self._folder)
        host.programs.append(program)
        code = program.wait(_TIMEOUT)
        last_line = (program.errors().strip() or program.output().strip()).rpartition("\n")[2]
        assert code == 0, f"`{command}` on {name} exited with {code}: {last_line}"
        warnings = _WARNING.findall(program.output() + program.errors())
        assert not warnings, f"`{command}` on {name} printed: {warnings[0]}"
        return program.output()

    def lose(self, name: str) -> None:
        """Disconnect a host, and kill all that runs on it. Nothing tells the other hosts, as in a power cut."""
        host = self.hosts.pop(name)
        host.cut()
        host.kill()
        wait_until(lambda: not _kill_processes(host), lambda: f"the end of the processes on {name}")

    def logs(self) -> str:
        """Return the ends of all logs, for the report of a failure."""
        paths = (path for host in self.hosts.values() for path in host.work.glob(".local/state/appswitch/**/*.log"))
        parts = (f"--- {path} ---\n{path.read_text(errors='replace')[-10000:]}" for path in paths)
        return "\n".join([*(host.describe() for host in self.hosts.values()), *parts])

    def close(self) -> None:
        for name in reversed(self.hosts):
            self.run(name, "appswitch app down")


def _kill_processes(host: Host) -> list[int]:
    """Kill the processes that were started on a host, and return their pids."""
    pids = pids_with_environment(f"APPSWITCH_RUN_DIR={host.run_dir}")
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    return pids


@contextlib.contextmanager
def deployment(system: System, count: int, public: Path) -> Iterator[Deployment]:
    """Prepare one host, or a secure cluster of several. `public` is a folder that all users can read."""
    with contextlib.closing(Hosts(count, lambda person: command_for(person, public / "appswitch"), mode=_MODE)) as lab:
        first, *others = lab
        first.up(*(("--node-interface", "eth0", "--secure", "--node-name", "a") if others else ()))
        for name, host in zip("bc", others, strict=False):
            host.up("--join", first.token(), "--node-name", name)
        if others:
            lab.await_members()
        with contextlib.closing(Deployment(system, lab, public)) as made:
            yield made
