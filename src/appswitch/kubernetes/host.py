"""From a privileged container with the host's PIDs onto the host, and what runs there."""

from __future__ import annotations

import os
import select
import signal
import socket
import subprocess
import time
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import NamedTuple

from appswitch.control import wire
from appswitch.control.errors import SwitchError
from appswitch.linux import libc

#: The host's files, as a container sees them.
ROOT = Path("/proc/1/root")
#: Seconds that containerd may take to end or to start.
RESTART_TIMEOUT = 60.0
#: Seconds that a service manager is given to start containerd again.
_RESPAWN_TIMEOUT = 3.0


def enter() -> None:
    """Join the namespaces and control groups of process 1, so that the switch outlives the pod. Raises OSError."""
    with ExitStack() as stack:
        names = ("cgroup", "ipc", "uts", "net", "mnt")
        for file in [stack.enter_context(open(f"/proc/1/ns/{name}", "rb")) for name in names]:
            libc.call("setns", file.fileno(), 0)
    if not has_systemd():  # otherwise the unit has a control group of its own
        for group in control_groups(Path("/proc/1/cgroup").read_text(), Path("/proc/mounts").read_text()):
            Path(group, "cgroup.procs").write_text(str(os.getpid()))
    with suppress(PermissionError):
        Path("/proc/self/oom_score_adj").write_text("0")


def control_groups(membership: str, mounts: str) -> list[str]:
    """The directories of a process's control groups, from its /proc/PID/cgroup and from /proc/mounts. Pure."""
    found = []
    for line in membership.splitlines():
        _, controllers, path = line.split(":", 2)
        for _, directory, kind, options, *_ in map(str.split, mounts.splitlines()):
            wanted = set(controllers.split(",")) <= set(options.split(","))
            if (kind == "cgroup" and wanted) if controllers else kind == "cgroup2":
                found.append(directory + path.rstrip("/"))
                break
    return found


def has_systemd() -> bool:
    return os.path.isdir("/run/systemd/system")  # sd_booted(3)


def run(*words: str | Path) -> None:
    """Raises SwitchError if the command fails."""
    if code := subprocess.run(words, stdin=subprocess.DEVNULL).returncode:
        raise SwitchError(f"`{' '.join(map(str, words))}` failed with exit code {code}: the lines above say why")


class Containerd(NamedTuple):
    """The running daemon, found by its socket."""

    socket: str
    pid: int
    words: list[str]
    environment: dict[str, str]
    directory: str

    @classmethod
    def find(cls, path: str) -> Containerd:
        """Raises SwitchError if none listens there."""
        if not (pid := _listener(path)):
            raise SwitchError(f"containerd does not listen at {path} on the node: give its socket with --containerd")
        words, variables = (
            os.fsdecode(Path(f"/proc/{pid}/{name}").read_bytes()).split("\0")[:-1] for name in ("cmdline", "environ")
        )
        environment = dict(variable.split("=", 1) for variable in variables if "=" in variable)
        return cls(path, pid, words, environment, os.readlink(f"/proc/{pid}/cwd"))

    @property
    def config(self) -> Path:
        words = [part for word in self.words for part in word.split("=", 1)]
        given = [words[at + 1] for at, word in enumerate(words[:-1]) if word in ("-c", "--config", "-config")]
        return Path(self.directory, given[-1] if given else "/etc/containerd/config.toml")

    def restart(self) -> None:
        """Containers keep running meanwhile. Raises SwitchError or OSError."""
        if has_systemd():
            run("systemctl", "restart", "containerd")
            return
        with ExitStack() as stack:
            output = stack.enter_context(open(_log_of(self.pid), "ab"))
            process = os.pidfd_open(self.pid)
            stack.callback(os.close, process)
            signal.pidfd_send_signal(process, signal.SIGTERM)
            if not select.select([process], [], [], RESTART_TIMEOUT)[0]:
                raise SwitchError("containerd does not end: restart it yourself, so that it reads its settings")
            if not self._await_socket(_RESPAWN_TIMEOUT):
                subprocess.Popen(
                    self.words,
                    cwd=self.directory,
                    env=self.environment,
                    stdin=subprocess.DEVNULL,
                    stdout=output,
                    stderr=output,
                    start_new_session=True,
                )
        if not self._await_socket(RESTART_TIMEOUT):
            raise SwitchError(f"containerd does not start again: see its log, and check {self.config}")

    def _await_socket(self, seconds: float) -> bool:
        deadline = time.monotonic() + seconds
        while not _listener(self.socket):
            if time.monotonic() > deadline:
                return False
            time.sleep(0.1)
        return True


def _log_of(pid: int) -> str:
    path = f"/proc/{pid}/fd/2"
    return path if os.path.isfile(path) else os.devnull


def _listener(path: str) -> int:
    """The process that listens at this socket, or 0."""
    with socket.socket(socket.AF_UNIX) as sock:
        sock.settimeout(RESTART_TIMEOUT)
        return 0 if sock.connect_ex(path) else wire.peer_credentials(sock)[0]
