"""nginx and HAProxy as daemons, and the ways to reload them."""

import contextlib
import os
import select
import signal
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from support.needs import need

#: Runs a command until it has become a daemon: inside the first `appswitch run`, or with `new_run` in a new one.
Launch = Callable[..., None]
_TIMEOUT = 20.0


class Server:
    """A daemon with its files in `directory`. `pid` is its current main process, or 0."""

    def __init__(self, directory: Path, port: int, launch: Launch) -> None:
        self.directory, self.port, self.launch = directory, port, launch
        self.pid = 0

    def start(self) -> None:
        raise NotImplementedError

    def reload(self) -> None:
        """Reload, and return when the old processes have exited."""
        raise NotImplementedError

    def stop(self) -> None:
        if self.pid:
            with contextlib.suppress(ProcessLookupError), _exit_of(self.pid):
                os.kill(self.pid, signal.SIGTERM)

    def _await_new_pid(self, path: Path) -> None:
        def new_pid() -> int:
            with contextlib.suppress(FileNotFoundError, ValueError):
                return pid if (pid := int(path.read_text())) != self.pid else 0
            return 0

        self.pid = _poll(new_pid, f"a new pid in {path.name}")


class HAProxy(Server):
    """Reloads with `-sf`. With `passes_listeners`, the new process fetches the old one's listeners (`-x`)."""

    def __init__(self, directory: Path, port: int, launch: Launch, *, passes_listeners: bool, new_run: bool) -> None:
        super().__init__(directory, port, launch)
        self._fetch = ["-x", f"{directory}/admin"] if passes_listeners else []
        self._new_run = new_run
        self._command = [need("haproxy"), "-D", "-q", "-f", f"{directory}/conf", "-p", f"{directory}/pid"]

    def start(self) -> None:
        (self.directory / "conf").write_text(
            f"global\n maxconn 200\n nbthread 1\n stats socket {self.directory}/admin level admin expose-fd listeners\n"
            f"frontend web\n mode http\n timeout client 5s\n bind :{self.port}\n http-request return status 200\n"
        )
        self.launch(self._command)
        self._await_new_pid(self.directory / "pid")

    def reload(self) -> None:
        with _exit_of(self.pid):
            self.launch([*self._command, *self._fetch, "-sf", str(self.pid)], new_run=self._new_run)
            self._await_new_pid(self.directory / "pid")


class Nginx(Server):
    """Reloads on SIGHUP. It has two workers, each with its own listener if `reuseport` is set."""

    def __init__(self, directory: Path, port: int, launch: Launch, *, reuseport: bool) -> None:
        super().__init__(directory, port, launch)
        self._listen = f"listen {port}{' reuseport' if reuseport else ''}"

    def start(self, *, new_run: bool = False) -> None:
        pid_file = self.directory / f"pid-after-{self.pid}"
        kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
        temporary = "".join(f"{kind}_temp_path {self.directory};" for kind in kinds)
        (self.directory / "conf").write_text(
            f"worker_processes 2; pid {pid_file}; events {{}}\n"
            f"http {{ {temporary} access_log off; server {{ {self._listen}; return 200; }} }}\n"
        )
        self.launch([need("nginx"), "-c", f"{self.directory}/conf", "-e", f"{self.directory}/log"], new_run=new_run)
        self._pid_file = pid_file
        self._await_master()

    def reload(self) -> None:
        with _exit_of(*self._workers()):
            os.kill(self.pid, signal.SIGHUP)

    def _workers(self) -> list[int]:
        def both() -> list[int]:
            children = Path(f"/proc/{self.pid}/task/{self.pid}/children").read_text().split()
            return list(map(int, children)) if len(children) == 2 else []

        return _poll(both, "two workers")

    def _await_master(self) -> None:
        self._await_new_pid(self._pid_file)
        self._workers()


class NginxUpgrade(Nginx):
    """Executes its binary anew, which inherits the listeners."""

    def reload(self) -> None:
        with _exit_of(old := self.pid):
            os.kill(old, signal.SIGUSR2)
            self._await_master()
            os.kill(old, signal.SIGQUIT)


class NginxReplacement(Nginx):
    """Starts a second nginx on the same port, and then stops the first."""

    def reload(self) -> None:
        with _exit_of(old := self.pid):
            self.start(new_run=True)
            os.kill(old, signal.SIGQUIT)


KINDS: dict[str, Callable[[Path, int, Launch], Server]] = {
    "nginx-plain": lambda *place: Nginx(*place, reuseport=False),
    "nginx-reuseport": lambda *place: Nginx(*place, reuseport=True),
    "nginx-upgrade": lambda *place: NginxUpgrade(*place, reuseport=False),
    "nginx-reuseport-new-run": lambda *place: NginxReplacement(*place, reuseport=True),
    "haproxy-sf": lambda *place: HAProxy(*place, passes_listeners=False, new_run=False),
    "haproxy-sf-new-run": lambda *place: HAProxy(*place, passes_listeners=False, new_run=True),
    "haproxy-x": lambda *place: HAProxy(*place, passes_listeners=True, new_run=False),
    "haproxy-x-new-run": lambda *place: HAProxy(*place, passes_listeners=True, new_run=True),
}


def _poll(look, what):
    """Return the first true result of `look`. This polls more often than `wait_until`, because it is cheap."""
    deadline = time.monotonic() + _TIMEOUT
    while not (found := look()):
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.003)
    return found


@contextlib.contextmanager
def _exit_of(*pids: int) -> Iterator[None]:
    """Wait after the block until these processes have exited. After a failure, terminate them."""
    pidfds = [os.pidfd_open(pid) for pid in pids]
    try:
        yield
        assert all(select.select([pidfd], [], [], _TIMEOUT)[0] for pidfd in pidfds), "an old process did not exit"
    except BaseException:
        for pidfd in pidfds:
            with contextlib.suppress(ProcessLookupError):
                signal.pidfd_send_signal(pidfd, signal.SIGTERM)
        raise
    finally:
        for pidfd in pidfds:
            os.close(pidfd)
