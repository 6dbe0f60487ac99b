"""Lets the installer, in a privileged container with hostPID, enter the node and restart its containerd."""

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
from appswitch.linux.host import systemd_units
from appswitch.linux.isolation import control_groups
from appswitch.linux.process import procfs

#: The host's root directory, as seen from the container.
ROOT = Path("/proc/1/root")
#: Seconds that containerd may take to stop or to start.
RESTART_TIMEOUT = 60.0
#: Seconds that a service manager is given to start containerd again.
_RESPAWN_TIMEOUT = 3.0


def enter() -> None:
    """Join the namespaces and control groups of process 1, so that the switch outlives the pod. Raises OSError."""
    with ExitStack() as stack:
        names = ("cgroup", "ipc", "uts", "net", "mnt")
        for file in [stack.enter_context(open(f"/proc/1/ns/{name}", "rb")) for name in names]:
            os.setns(file.fileno())
    if not has_systemd():  # otherwise the unit has a control group of its own
        for group in control_groups.directories_of(1):
            Path(group, "cgroup.procs").write_text(str(os.getpid()))
    with suppress(PermissionError):
        Path("/proc/self/oom_score_adj").write_text("0")


def has_systemd() -> bool:
    return os.path.isdir("/run/systemd/system")  # sd_booted(3)


def run(*argv: str | Path) -> None:
    """Run a command. Raises SwitchError if it fails."""
    if code := subprocess.run(argv, stdin=subprocess.DEVNULL).returncode:
        raise SwitchError(f"`{' '.join(map(str, argv))}` failed with exit code {code}: the lines above say why")


class Containerd(NamedTuple):
    """The running containerd daemon, with everything that is needed to start it again."""

    socket: str
    program: str
    argv: list[str]
    environment: dict[str, str]
    directory: str
    unit: str  # its systemd service, or ""
    log: str  # the file that it logs to, or /dev/null

    @classmethod
    def find(cls, path: str) -> Containerd:
        """Return the daemon that listens at this socket path. Raises SwitchError if there is none."""
        if not (pid := listener_pid(path)):
            raise SwitchError(f"containerd does not listen at {path} on the node: give its socket with --containerd")
        argv = procfs.arguments(pid)
        environment = dict(variable.split("=", 1) for variable in procfs.environment(pid) if "=" in variable)
        program, directory, log = (os.readlink(f"/proc/{pid}/{link}") for link in ("exe", "cwd", "fd/2"))
        unit = systemd_units.service_of(pid)
        log = log if os.path.isfile(log) else os.devnull
        return cls(path, program.removesuffix(" (deleted)"), argv, environment, directory, unit, log)

    @property
    def config(self) -> Path:
        """The path of the daemon's configuration file."""
        argv = [part for arg in self.argv for part in arg.split("=", 1)]
        given = [argv[index + 1] for index, arg in enumerate(argv[:-1]) if arg in ("-c", "--config", "-config")]
        return Path(self.directory, given[-1] if given else "/etc/containerd/config.toml")

    def restart(self) -> None:
        """Restart the daemon, or start it. Containers keep running meanwhile. Raises SwitchError or OSError."""
        if has_systemd():
            run("systemctl", "restart", self.unit)
        else:
            if pid := listener_pid(self.socket):
                _terminate(pid)
            if not self._await_socket(_RESPAWN_TIMEOUT):
                self._start()
        if not self._await_socket(RESTART_TIMEOUT):
            raise SwitchError(f"containerd does not start again: see its log, and check {self.config}")

    def _start(self) -> None:
        with open(self.log, "ab") as output:
            subprocess.Popen(
                self.argv,
                cwd=self.directory,
                env=self.environment,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )

    def _await_socket(self, seconds: float) -> bool:
        deadline = time.monotonic() + seconds
        while not listener_pid(self.socket):
            if time.monotonic() > deadline:
                return False
            time.sleep(0.1)
        return True


def _terminate(pid: int) -> None:
    with libc.closing_fd(os.pidfd_open(pid)) as process:
        signal.pidfd_send_signal(process, signal.SIGTERM)
        if not select.select([process], [], [], RESTART_TIMEOUT)[0]:
            raise SwitchError("containerd does not end: restart it yourself, so that it reads its settings")


def listener_pid(path: str) -> int:
    """Return the pid of the process that listens at this socket, or 0."""
    with socket.socket(socket.AF_UNIX) as sock:
        sock.settimeout(RESTART_TIMEOUT)
        return 0 if sock.connect_ex(path) else wire.peer_credentials(sock)[0]
