"""The program of a copier (`copier.py`). It runs in that container, where it can import only Python's own modules.

The source's volumes are in /from, read-only, and the new ones in /to. It tells the proxy which of those are `empty`,
and gets the origin of each that it is to fill. Its further messages are:
    {queued}          another copier has the turn; this counts the failed attempts from 0
    {paused}          the IDs of the containers that it is about to pause, and later of those that it could not resume
    {copied, total}   its progress in bytes
    {done} | {error}  the number of bytes, or the reason of a failure

After a failure, at SIGTERM, and when the proxy has gone, it empties the new volumes and resumes the containers.
"""

import ctypes
import fcntl
import http.client
import itertools
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any
from urllib.parse import quote

#: Seconds between two reports of progress, and between two checks of anything else that it waits for.
_REPORT_INTERVAL, _CHECK_INTERVAL = 2.0, 0.05
#: Seconds for which it tries to resume a container. After that the proxy tries once more.
_RESUME_TIMEOUT = 300.0
_MAX_MESSAGE = 1 << 17


class CopyFailure(Exception):
    """The text completes a sentence after "because"."""


class VolumeCopy:
    """Copies into each volume of `origins` from the one that it is mapped to."""

    def __init__(self, proxy: socket.socket, cp: str, origins: Mapping[str, str]) -> None:
        self._proxy, self._cp, self._origins = proxy, cp, origins
        self._is_stopped = False

    def run(self) -> None:
        signal.signal(signal.SIGTERM, lambda *_: self._stop())
        threading.Thread(target=self._stop_with_proxy, daemon=True).start()
        try:
            self._send(done=self._copy_all())
        except (CopyFailure, OSError, http.client.HTTPException) as error:
            self._send(error=str(error))
        except Exception as error:  # nobody would see its traceback
            self._send(error=f"its helper container has failed unexpectedly ({error!r})")

    def _copy_all(self) -> int:
        self._take_turn()
        total = sum(_size(f"/from/{origin}") for origin in self._origins.values())
        folders = [f"/to/{name}" for name in self._origins]
        free = shutil.disk_usage(folders[0]).free
        threading.Thread(target=self._report_progress, args=(folders, total), daemon=True).start()
        with self._pausing() as states:
            try:
                for name, origin in self._origins.items():
                    self._copy(f"/from/{origin}", f"/to/{name}", fits=total <= free)
                if _writers(self._origins.values()) != states:
                    raise CopyFailure("a container of the source was started, resumed or stopped meanwhile")
            except BaseException:
                for folder in folders:  # before the source resumes, which must not meet a full disk
                    shutil.rmtree(folder, ignore_errors=True)
                raise
        for folder in folders:
            _sync(folder)
        return total

    def _take_turn(self) -> None:
        lock = os.open("/lock", os.O_RDONLY)
        for attempt in itertools.count():
            with suppress(BlockingIOError):
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                return
            if attempt % round(_REPORT_INTERVAL / _CHECK_INTERVAL) == 0:
                self._send(queued=attempt)
            self._sleep()

    @contextmanager
    def _pausing(self) -> Iterator[dict[str, str]]:
        """Pause the containers that can write to the origins, and yield `_writers`. One that was paused stays so."""
        running = [key for key, state in _writers(self._origins.values()).items() if state == "running"]
        self._send(paused=running)
        try:
            replies = [_ask("POST", f"/containers/{key}/pause")[1] for key in running]
            states = _writers(self._origins.values())
            if set(states.values()) - {"paused"}:
                reason = next((reply["message"] for reply in replies if reply), "it is just starting")
                raise CopyFailure(f"a container of the source cannot be paused ({reason})")
            yield states
        finally:
            self._send(paused=[key for key in running if not _resume(key)])

    def _copy(self, origin: str, folder: str, *, fits: bool) -> None:
        """Copy one volume. If the data does not fit, only reflinks may be made, so that the disk does not fill up."""
        command = ["cp", "-a", f"--reflink={'auto' if fits else 'always'}", f"{origin}/.", folder]
        with (
            open("/dev/shm/errors", "wb+") as errors,
            subprocess.Popen(command, executable=self._cp, stderr=errors) as process,
        ):
            try:
                while process.poll() is None and (fits or not os.fstat(errors.fileno()).st_size):
                    self._sleep()
            finally:
                process.kill()
            if process.wait() and not fits:
                raise CopyFailure("Docker's disk has too little space left")
            if process.returncode:
                line = os.pread(errors.fileno(), 4096, 0).decode(errors="replace").partition("\n")[0]
                raise CopyFailure(f"`cp` has failed ({line.removeprefix('cp: ') or process.returncode})")

    def _report_progress(self, folders: Collection[str], total: int) -> None:
        while True:
            time.sleep(_REPORT_INTERVAL)
            self._send(copied=min(sum(map(_size, folders)), total), total=total)

    def _sleep(self) -> None:
        if self._is_stopped:
            raise CopyFailure("its helper container was stopped")
        time.sleep(_CHECK_INTERVAL)

    def _stop_with_proxy(self) -> None:
        with suppress(OSError):
            self._proxy.recv(1)
        self._stop()

    def _stop(self) -> None:
        self._is_stopped = True

    def _send(self, **message: object) -> None:
        with suppress(OSError):  # a proxy that has gone or hangs must not prolong the pause
            self._proxy.send(json.dumps(message).encode(), socket.MSG_DONTWAIT)


def _ask(method: str, target: str) -> tuple[int, Any]:
    """Return the status and the parsed body of the engine's reply."""
    connection = http.client.HTTPConnection("docker")
    with socket.socket(socket.AF_UNIX) as connection.sock:
        connection.sock.connect("/engine.sock")
        connection.request(method, target)
        reply = connection.getresponse()
        return reply.status, json.loads(reply.read() or b"null")


def _writers(volumes: Collection[str]) -> dict[str, str]:
    """Return the state of each started container that can write to one of these volumes, by its ID."""
    status, rows = _ask("GET", f"/containers/json?filters={quote(json.dumps({'volume': list(volumes)}))}")
    if status != 200:
        raise CopyFailure(f"the engine does not list the source's containers ({rows['message']})")
    writing = (row for row in rows if any(each.get("Name") in volumes and each["RW"] for each in row["Mounts"]))
    return {row["Id"]: row["State"] for row in writing}


def _resume(key: str) -> bool:
    """Resume a container, and return whether it is known not to be paused. The engine may be restarting."""
    deadline = time.monotonic() + _RESUME_TIMEOUT
    while time.monotonic() < deadline:
        with suppress(OSError, ValueError, http.client.HTTPException):
            _ask("POST", f"/containers/{key}/unpause")
            status, container = _ask("GET", f"/containers/{key}/json")
            if status == 404 or (status == 200 and not container["State"]["Paused"]):
                return True
        time.sleep(_CHECK_INTERVAL)
    return False


def _size(folder: str) -> int:
    """Return the bytes that the files in a folder take on the disk, although they may be changing."""
    sizes = {}
    for parent, _, names in Path(folder).walk():
        for name in names:
            with suppress(OSError):
                status = (parent / name).lstat()
                sizes[status.st_ino] = status.st_blocks * 512
    return sum(sizes.values())


def _sync(folder: str) -> None:
    """Write a folder's file system to the disk, so that a volume which counts as seeded survives a power cut."""
    if ctypes.CDLL(None, use_errno=True).syncfs(os.open(folder, os.O_RDONLY)):
        raise CopyFailure(f"the data has not reached the disk ({os.strerror(ctypes.get_errno())})")


def main(path: str, cp: str) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as proxy:
        proxy.connect(path)
        proxy.send(
            json.dumps({"empty": [name for name in os.listdir("/to") if not os.listdir(f"/to/{name}")]}).encode()
        )
        if job := proxy.recv(_MAX_MESSAGE):
            VolumeCopy(proxy, cp, json.loads(job)).run()


if __name__ == "__main__":
    main(*sys.argv[1:])
