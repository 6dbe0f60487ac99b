"""Wakes the processes that watch one kind of change in the service table. Each has a FIFO in the table's directory.

A kind is a kind of record (`records.py`), or a constant such as those below.
"""

import errno
import fcntl
import os
import termios
import time
from collections.abc import Callable
from contextlib import suppress

from appswitch.linux.process import vitals

#: A service or a claim of any host has changed, or the policy has.
SERVICES = "services"
#: The policy has changed, or one of its inputs, such as the name of a user.
ACCESS = "access"
#: Another host has claimed a virtual IP that this one has too.
SHARED_CLAIMS = "shared-claims"
#: A fault was injected that applies to open UDP conversations.
FAULTS = "faults"
#: The relay of another host has a new endpoint.
RELAYS = "relays"
#: A hold was added that expires before all others.
HOLDS = "holds"

#: Seconds until a process that is out of descriptors tries again to wake the watchers.
_RETRY_DELAY = 0.1

_CallLater = Callable[[float, Callable[[], None]], object]


class _Retries:
    """Repeats the calls of `wake` for which a process had no descriptor."""

    def __init__(self, call_later: _CallLater) -> None:
        self._call_later = call_later
        self._missed: set[tuple[str, str]] = set()

    def add(self, directory: str, kind: str) -> None:
        if not self._missed:
            self._call_later(_RETRY_DELAY, self._run)
        self._missed.add((directory, kind))

    def _run(self) -> None:
        missed = self._missed
        self._missed = set()
        for directory, kind in missed:
            wake(directory, kind)


#: By process ID, because a forked process does not run its parent's event loop.
_retries: dict[int, _Retries] = {}


def retry_wakes_with(call_later: _CallLater) -> None:
    """Make `wake` try again from this process's event loop, instead of raising, when descriptors have run out."""
    _retries[os.getpid()] = _Retries(call_later)


class Watcher:
    """Watches the table in `directory`. When `fd` becomes readable, call `clear` and then read the table."""

    def __init__(self, directory: str, kind: str) -> None:
        _write_to_all(directory, kind, b"")  # removes stale FIFOs, which would pile up until the next change
        name = f"{_prefix(kind)}{os.urandom(8).hex()}"
        temporary_path, self._path = f"{directory}/new.{name}", f"{directory}/{name}"
        os.mkfifo(temporary_path, 0o600)
        self.fd = os.open(temporary_path, os.O_RDWR | os.O_NONBLOCK)
        os.rename(temporary_path, self._path)  # only after opening, because `wake` removes a FIFO without a reader

    def clear(self) -> None:
        with suppress(BlockingIOError):
            os.read(self.fd, 1 << 16)

    def close(self) -> None:
        os.close(self.fd)
        with suppress(FileNotFoundError):
            os.unlink(self._path)


def wake(directory: str, kind: str) -> None:
    """Wake all watchers of a kind. This never blocks."""
    try:
        _write_to_all(directory, kind, b"\0")
    except OSError as error:
        if not vitals.is_shortage(error) or os.getpid() not in _retries:
            raise
        _retries[os.getpid()].add(directory, kind)


def _write_to_all(directory: str, kind: str, data: bytes) -> None:
    """Write to the FIFO of each watcher, and remove those of dead processes."""
    for path in _fifos(directory, kind):
        try:
            with open(os.open(path, os.O_WRONLY | os.O_NONBLOCK), "wb", buffering=0) as fifo:
                fifo.write(data)
        except OSError as error:
            if vitals.is_shortage(error):
                raise
            if error.errno == errno.ENXIO:  # its process has died
                with suppress(FileNotFoundError):
                    os.unlink(path)


def wait_until_handled(directory: str, kind: str, timeout: float) -> bool:
    """Wait until the watchers have handled the last `wake`. Return False after `timeout` seconds."""
    deadline = time.monotonic() + timeout

    def wait_until_cleared() -> bool:
        while any(map(_is_pending, _fifos(directory, kind))):
            if time.monotonic() > deadline:
                return False
            time.sleep(0.01)
        return True

    if not wait_until_cleared():
        return False
    wake(directory, kind)  # a watcher clears before it works, so a second clear means that it is done
    return wait_until_cleared()


def _is_pending(path: str) -> bool:
    with suppress(OSError), open(os.open(path, os.O_WRONLY | os.O_NONBLOCK), "wb", buffering=0) as fifo:
        return any(fcntl.ioctl(fifo, termios.FIONREAD, bytes(4)))
    return False


def _fifos(directory: str, kind: str) -> list[str]:
    prefix = _prefix(kind)
    return [f"{directory}/{name}" for name in os.listdir(directory) if name.startswith(prefix)]


def _prefix(kind: str) -> str:
    return f"watcher.{kind}."
