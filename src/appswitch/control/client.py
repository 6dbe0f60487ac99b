"""The client of the control socket: finds the switch (the per-host daemon), connects, and sends it requests.

It uses only the standard library, because `appswitch run` imports it.
"""

import os
import socket
import struct
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Self
lazy import json

from appswitch.control import paths, sandbox_socket, wire
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.control.wire import ControlRequest, GetRelease
from appswitch.util import previous_release, release
lazy from appswitch.control import silence

#: The timeout of each reply, in seconds.
TIMEOUT = 20.0
_UPGRADE_ADVICE = "run `appswitch up --upgrade` as the switch's owner (programs keep running), then try again"
_NO_ANSWER_INSIDE = "the switch does not answer in this sandbox: run `appswitch status` outside of it"
#: The run directories whose switches have told this process a compatible release.
_compatible_switches: set[str] = set()


class Disconnected(SwitchError):
    """The switch's supervisor process died or was replaced before it answered. The request can be retried."""


class TimedOut(SwitchError):
    """The switch has not answered in time."""


class Refused(SwitchError):
    """The switch answered the request with an error."""


class Unsupported(Refused):
    """The switch's release does not work with this one, or does not know this request."""


class ControlConnection:
    """A connection to the switch in `run_dir`, whose supervisor runs as user `uid`."""

    def __init__(self, sock: socket.socket, run_dir: RunDir) -> None:
        self._sock = sock
        self.run_dir = run_dir
        _, self.uid = wire.peer_credentials(sock)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self._sock.close()

    def set_timeout(self, seconds: float | None) -> None:
        """Wait this long for each reply, instead of `TIMEOUT`. None sets no limit."""
        self._sock.settimeout(seconds)

    def request(self, request: ControlRequest, fds: Sequence[int] = ()) -> wire.Message:
        """Send a request with any descriptors, and return the successful reply.

        Raises Refused for an error reply, Disconnected if the switch closes the connection, SwitchError on a timeout.
        """
        if not request.suits_any_release:
            self.check_release()
        return self._check_reply(self._decode(self._exchange(request.message(), fds)))

    def request_json(self, request: ControlRequest) -> str:
        """Like `request`, but return only the result, as JSON text with an indent of two."""
        self.check_release()
        body = self._exchange(request.message() | {"indented": True}, ())
        text = wire.result_text(body)
        return text if text is not None else json.dumps(self._check_reply(self._decode(body))["result"], indent=2)

    def check_release(self) -> None:
        """Raise Unsupported if the switch is of a release that could misread this one's requests."""
        if self.run_dir.path in _compatible_switches:
            return
        try:
            told = self.request(GetRelease())["result"]
        except Unsupported:
            told = {}
        number = told.get("release") or previous_release.number_of_version(told.get("version"))
        if not release.is_compatible(number):
            raise Unsupported(_incompatibility(self.run_dir, number, told.get("version")))
        _compatible_switches.add(self.run_dir.path)

    def _exchange(self, message: wire.Message, fds: Sequence[int]) -> bytes:
        """Send a message, and return the undecoded body of the reply."""
        try:
            data = wire.encode(message)
        except wire.MalformedMessage:
            raise SwitchError("the request is too large: use fewer, or shorter, names and tags") from None
        try:
            wire.send_all(self._sock, data, fds)
            return wire.receive_body(self._sock)
        except TimeoutError:
            raise self._timeout_error() from None
        except (OSError, wire.MalformedMessage) as error:
            raise self._exchange_error(error) from None

    def _decode(self, body: bytes) -> wire.Message:
        try:
            return wire.decode(body)
        except wire.MalformedMessage as error:
            raise self._exchange_error(error) from None

    def _timeout_error(self) -> SwitchError:
        return _timeout_error(self.run_dir)

    def _exchange_error(self, error: Exception) -> SwitchError:
        closed = isinstance(error, (wire.PeerClosed, ConnectionError))
        return (Disconnected if closed else SwitchError)(
            f"the switch in {self.run_dir} did not answer ({'it ended' if closed else error}): "
            f"see {self.run_dir.log}, then try again"
        )

    def _check_reply(self, reply: wire.Message) -> wire.Message:
        if not reply.get("ok"):
            if str(reply.get("error")).startswith(wire.UNKNOWN_REQUEST):
                raise Unsupported(f"the switch in {self.run_dir} is too old for this command: {_UPGRADE_ADVICE}")
            raise Refused(str(reply.get("error") or "the switch refused without giving a reason"))
        return reply

    def wait_closed(self) -> None:
        """Wait until the switch closes the connection. Raises TimeoutError if it does not."""
        with suppress(ConnectionError):
            while self._sock.recv(4096):
                pass


class RestrictedConnection(ControlConnection):
    """A connection from inside a sandbox, where the switch's run directory does not exist."""

    def check_release(self) -> None:
        """Check nothing, because this socket does not tell the release. Its few requests change nothing in a switch."""

    def request_descriptor(self, request: ControlRequest) -> int:
        """Send a request whose reply has one descriptor, and return that. Raises SwitchError as `request` does."""
        reader = wire.MessageReader()
        try:
            wire.send(self._sock, request.message())
            while (received := reader.take()) is None:
                reader.receive(self._sock)
        except (OSError, wire.MalformedMessage) as error:
            raise self._exchange_error(error) from None
        reply, fds = received
        self._check_reply(reply)
        if not fds:
            raise SwitchError("the switch's answer cannot be received: raise the limit of open files")
        return fds[0]

    def _timeout_error(self) -> SwitchError:
        return SwitchError(_NO_ANSWER_INSIDE)

    def _exchange_error(self, error: Exception) -> SwitchError:
        return Disconnected(_NO_ANSWER_INSIDE)


def connect_restricted() -> RestrictedConnection:
    """Connect to the switch from inside a sandbox. Raises SwitchError if that fails."""
    try:
        return RestrictedConnection(_connected(sandbox_socket.ADDRESS), RunDir(paths.SYSTEM_RUN_DIR))
    except OSError:
        raise SwitchError(_NO_ANSWER_INSIDE) from None


def connect(run_dir: RunDir, *, uid: int) -> ControlConnection | None:
    """Connect to the switch in `run_dir` as user `uid`. Return None if none is up.

    Raises SwitchError if the path is invalid, access is denied, or the switch may be another user's.
    """
    paths.check_path(run_dir)
    try:
        paths.check_owner(run_dir, uid, shared=True)
    except PermissionError:
        raise _access_error(run_dir, uid) from None
    except OSError:
        return None
    if (connection := _open(run_dir, uid)) is None:
        return None
    try:
        paths.check_private(run_dir)
        if uid and connection.uid not in (0, uid) and not paths.is_trusted_as_roots(run_dir):
            raise SwitchError(
                f"the switch in {run_dir} runs as user {connection.uid}: use another with --run-dir, because a "
                "switch's owner sees everything that its programs do"
            )
    except SwitchError:
        connection.close()
        raise
    return connection


def _connected(address: str | bytes) -> socket.socket:
    """Return a socket that is connected to this address. Raises OSError."""
    sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_CLOEXEC)
    try:
        # Only a blocking socket waits while the backlog is full (unix(7)), so Python's timeout is set afterwards.
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDTIMEO, struct.pack("@ll", int(TIMEOUT), 0))
        sock.connect(address)
        sock.settimeout(TIMEOUT)
    except OSError:
        sock.close()
        raise
    return sock


def _open(run_dir: RunDir, uid: int) -> ControlConnection | None:
    """Connect to the control socket. Return None if nothing listens there."""
    try:
        return ControlConnection(_connected(run_dir.control), run_dir)
    except OSError as error:
        if isinstance(error, (FileNotFoundError, ConnectionRefusedError)):
            return None
        if isinstance(error, BlockingIOError):
            raise _timeout_error(run_dir) from None
        if isinstance(error, PermissionError):
            raise _access_error(run_dir, uid) from None
        raise SwitchError(f"cannot connect to {run_dir.control}: {error.strerror or error}") from None


def is_up(run_dir: RunDir, *, uid: int) -> bool:
    """Return whether a switch accepts connections in `run_dir`. Raises SwitchError as `connect` does."""
    if (connection := connect(run_dir, uid=uid)) is not None:
        connection.close()
    return connection is not None


def request(run_dir: RunDir, request: ControlRequest) -> wire.Message:
    """Send one request on a new connection to a switch that is known to be up. Raises SwitchError."""
    if (connection := connect(run_dir, uid=os.geteuid())) is None:
        raise Disconnected(f"the switch in {run_dir} has just stopped: try again")
    with connection:
        return connection.request(request)


def _incompatibility(run_dir: RunDir, number: int, version: str | None) -> str:
    switch = f"the switch in {run_dir}" + (f" runs version {version}, which" if version else "")
    if number > release.NUMBER:
        return f"{switch} is too new for this command: use the `appswitch` that has started it"
    return (
        f"{switch} is too old for this command: upgrade it to {release.PREVIOUS_VERSION} first, with that version's "
        "`appswitch up --upgrade`, or stop its programs and run `appswitch down`"
    )


def find(option: str | None, environ: Mapping[str, str], uid: int) -> ControlConnection | None:
    """Connect to the switch that `option` (--run-dir) or the environment names, else the user's own, else root's.

    Return None if it is not up, or if root's switch is tried instead and denies access.
    """
    if (chosen := paths.explicit_run_dir(option, environ)) is not None:
        return connect(chosen, uid=uid)
    connection = connect(paths.user_run_dir(environ, uid), uid=uid)
    if connection is None and uid != 0:
        try:
            connection = connect(RunDir(paths.SYSTEM_RUN_DIR), uid=uid)
        except SwitchError:
            return None
    return connection


def run_dir_for(option: str | None, environ: Mapping[str, str], uid: int) -> RunDir:
    """Return the run directory where this user's switch is, or would be started. `option` is the value of --run-dir."""
    return paths.explicit_run_dir(option, environ) or paths.user_run_dir(environ, uid)


def _timeout_error(run_dir: RunDir) -> SwitchError:

    if cause := silence.cause(run_dir):
        return TimedOut(f"the switch in {run_dir} does not answer; {cause}")
    return TimedOut(
        f"the switch in {run_dir} does not answer: see {run_dir.log}, or stop it with `appswitch down --force`"
    )


def _access_error(run_dir: RunDir, uid: int) -> SwitchError:
    return SwitchError(
        f"the switch in {run_dir} denies access to user {uid}: use your own with --run-dir, or ask its owner to "
        "start it with --socket-mode 0666"
    )
