"""A secure member that runs every kind of process and has disks of its own, and the ways to break it."""

import ctypes
import errno
import itertools
import os
import resource
import shutil
import signal
import socket
import subprocess
import tempfile
import threading
import time
from contextlib import contextmanager, suppress
from pathlib import Path

from appswitch.features.secure.files import trust_file
from appswitch.linux.process import procfs
from appswitch.model.switch_health import CRASH_LOOP_EXITS, SERVING
from support.hosts import PATIENCE, Host
from support.needs import need
from support.program import wait_until
from support.switch import pids_with_environment
from system.secure import using

#: Seconds within which `status` must name the cause of a fault.
REPORT_TIME = 15
STATE_DISK, RUN_DISK = "/var/lib", "/run"
_GATEWAY_PORT = 8080
_MOUNTS = (
    f"mount -t tmpfs -o size=48m,mode=755 none {RUN_DISK} && mount -t tmpfs -o size=4m,mode=755 none {STATE_DISK} "
    "&& echo mounted && exec cat"
)
_PTRACE_DETACH, _PTRACE_SEIZE, _PTRACE_INTERRUPT = 17, 0x4206, 0x4207


class HostWithDisks(Host):
    """A host with its own mounts, whose switch uses root's default directories on two small disks."""

    mounted_run_dir = Path(RUN_DISK, "appswitch")

    def __init__(self, *arguments):
        super().__init__(*arguments)
        argv = [need("unshare"), "--mount", "sh", "-c", _MOUNTS]
        self._holder = subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        assert self._holder.stdout.readline() == "mounted\n"
        self._enter = [need("nsenter"), f"--mount=/proc/{self._holder.pid}/ns/mnt", "--"]
        self.run_dir = self.path(f"{RUN_DISK}/appswitch")

    def path(self, inside):
        return Path(f"/proc/{self._holder.pid}/root{inside}")

    def environment(self):
        return super().environment() | {"APPSWITCH_RUN_DIR": f"{RUN_DISK}/appswitch", "TEST_HOST": str(self.base)}

    def start(self, argv, *arguments, **popen):
        return super().start([*self._enter, need("env"), "-C", str(self.work), *argv], *arguments, **popen)

    def own_processes(self, name):
        return [pid for pid in pids_with_environment(f"TEST_HOST={self.base}") if procfs.process_name(pid) == name]

    def power_off(self):
        """Kill the switch and its programs, and remove what a reboot would: the tunnel and the run directory."""
        self.kill()
        for program in self.programs:
            program.stop()
        self.namespace.ip(f"link delete {trust_file.device_name(f'{STATE_DISK}/appswitch/cluster.json')}")
        shutil.rmtree(self.run_dir)

    def close(self):
        try:
            super().close()
        finally:
            for pid in pids_with_environment(f"TEST_HOST={self.base}"):
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            self._holder.communicate()

    @contextmanager
    def full(self, disk):
        """Fill a disk, and keep taking the space that others free."""
        is_done = threading.Event()
        with tempfile.TemporaryFile(dir=self.path(disk), buffering=0) as file:

            def fill():
                for size in (1 << 20, 1 << 12):
                    while _append(file, size):
                        pass

            def keep_full():
                while not is_done.wait(0.2):
                    fill()

            fill()
            thread = threading.Thread(target=keep_full)
            thread.start()
            try:
                yield
            finally:
                is_done.set()
                thread.join()

    @contextmanager
    def read_only(self, disk):
        def remount(mode):
            argv = [*self._enter, need("mount"), "-o", f"remount,bind,{mode}", disk]
            return subprocess.run(argv, capture_output=True).returncode == 0

        wait_until(lambda: remount("ro"), lambda: "the end of a write")
        try:
            yield
        finally:
            assert remount("rw")


def _append(file, size):
    try:
        return file.write(bytes(size))
    except OSError as error:
        if error.errno != errno.ENOSPC:
            raise
        return 0


def ask_api(host, path):
    """Return the API's response, or "" if there is none."""
    with suppress(OSError), socket.socket(socket.AF_UNIX) as sock:
        sock.settimeout(REPORT_TIME)
        sock.connect(str(host.run_dir / "api.sock"))
        sock.sendall(f"GET {path} HTTP/1.0\r\n\r\n".encode())
        return b"".join(iter(lambda: sock.recv(1 << 16), b"")).decode()
    return ""


class Member:
    """The second host of a secure cluster, with a gateway and a server. `start` starts an actor on a host."""

    def __init__(self, hosts, start):
        self.admin, self.host = lab = hosts(2, host_class=HostWithDisks)
        using.found(self.admin)
        using.join(self.host, self.admin.token(), "--gateway", "eth0")
        lab.await_members()
        self._start = start
        using.server(start, self.host, "db", options=["--expose", f"{_GATEWAY_PORT}:80", "--at", "gateways"])
        self.remote_client = using.client(start, self.admin)
        #: Clients on this host, by generator.
        self.clients = {}
        self.add_client("seccomp")

    def add_client(self, generator):
        options = ["--generator", generator]
        self.clients[generator] = using.client(self._start, self.host, f"by-{generator}", options=options)

    def pid(self, role):
        """Return the ID of a process, or 0 while there is none."""
        if role == "tracer":
            return int(procfs.status(self.clients["ptrace"].pid)["TracerPid"])
        if role == "wireguard-go":
            return next(iter(self.host.own_processes(role)), 0)
        if role == "api":
            ask_api(self.host, "/none")
        return self.host.role(role)

    def await_pid(self, role, other_than=0):
        return wait_until(lambda: (pid := self.pid(role)) != other_than and pid, self.host.describe, PATIENCE)

    def kill(self, role):
        """Kill a process, and wait for its successor."""
        os.kill(pid := self.await_pid(role), signal.SIGKILL)
        if role == "tracer":  # its program is killed with it
            self.clients["ptrace"].program.wait()
            self.add_client("ptrace")
        else:
            self.await_pid(role, other_than=pid)

    def failing_requests(self):
        """Make a request through each kind of process, and return those that fail."""
        clients = self.clients | {"remote": self.remote_client}
        results = {name: client("reaches('db')") for name, client in clients.items()}
        results["udp"] = self.remote_client("outcome_of(lambda: repeats(datagram_to('db')))")
        results["gateway"] = self._passes_gateway()
        results["api"] = " 200 " in ask_api(self.host, "/v1/status")[:20]
        return {name: result for name, result in results.items() if result is not True}

    def _passes_gateway(self):
        address = (self.host.address, _GATEWAY_PORT)
        with suppress(OSError), self.admin.namespace.call(lambda: socket.create_connection(address, 5)) as sock:
            sock.sendall(b"?")
            return sock.recv(1) == b"?"
        return False

    def await_requests(self):
        wait_until(
            lambda: not self.failing_requests(), lambda: f"{self.failing_requests()}\n{self.host.describe()}", PATIENCE
        )

    def await_healthy(self):
        def is_healthy():
            health = self.host.ask("health")
            return not health["problems"] and set(health["processes"].values()) == {SERVING}

        wait_until(is_healthy, lambda: str(self.host.ask("health")), PATIENCE)
        self.await_requests()

    def await_report(self, *phrases, or_exit_of=0):
        """Run `status` until one of its lines has all phrases, or that process has exited. Return the seconds taken."""
        began = time.monotonic()
        said = []

        def is_reported():
            if or_exit_of and procfs.is_exiting(or_exit_of):
                return True
            result = self.host.control("status")
            said[:] = (result.stdout + result.stderr).splitlines()
            return any(all(phrase in line for phrase in phrases) for line in said)

        wait_until(is_reported, lambda: f"{phrases} in:\n" + "\n".join(said), REPORT_TIME)
        return time.monotonic() - began

    # The ways to break a process. Each yields what `status` must say about it.

    @contextmanager
    def killed(self, role):
        for _ in range(CRASH_LOOP_EXITS):
            self.kill(role)
        yield "their tracer died" if role == "tracer" else "keeps exiting (the last one was killed by signal 9"

    @contextmanager
    def stopped(self, role):
        os.kill(pid := self.await_pid(role), signal.SIGSTOP)
        try:
            yield f"because it is stopped: run `kill -CONT {pid}`"
        finally:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGCONT)

    @contextmanager
    def hung(self, role):
        """Hold the process with ptrace(2), which the switch cannot tell from a process that is busy or blocked."""
        pid = self.await_pid(role)
        ptrace = ctypes.CDLL(None).ptrace
        assert ptrace(_PTRACE_SEIZE, pid, None, None) == ptrace(_PTRACE_INTERRUPT, pid, None, None) == 0
        os.waitpid(pid, 0)
        try:
            yield f"does not answer: run `kill -KILL {pid}`"
        finally:
            if ptrace(_PTRACE_DETACH, pid, None, None):  # it was killed, and its parent learns that only after us
                os.waitpid(pid, 0)

    @contextmanager
    def without_descriptors(self, role):
        pid = self.await_pid(role)
        used = set(procfs.descriptors(pid))
        limits = resource.prlimit(pid, resource.RLIMIT_NOFILE)
        first_free = next(number for number in itertools.count() if number not in used)
        resource.prlimit(pid, resource.RLIMIT_NOFILE, (first_free, limits[1]))
        try:
            yield "is out of file descriptors"
        finally:
            with suppress(ProcessLookupError):
                resource.prlimit(pid, resource.RLIMIT_NOFILE, limits)
