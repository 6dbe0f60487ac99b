"""Starts a copy's proxy (`proxy_process`) with its listeners, and connects a command to it.

A command first gets a message of `control.wire` with {port, any_user}. If it sends a byte, it gets an empty message at
once, and another when the next client arrives.
"""

import errno
import random
import select
import socket
import time
from collections.abc import Callable, Collection, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from typing import NamedTuple

from appswitch.app.browse import profiles
from appswitch.app.browse.profiles import BrowserDir
from appswitch.app.browse.settings import PROXY_ADDRESS
from appswitch.control import wire
from appswitch.control.errors import SwitchError
from appswitch.linux import libc
from appswitch.linux.process import processes
from appswitch.linux.sockets import sock_diag, splice
lazy from appswitch.app.browse import proxy_process  # only this command needs asyncio

PROCESS_NAME = "appswitch-socks"
#: The ports above Linux's default range of ephemeral ones, where no outgoing connection takes a proxy's lasting port.
_PORTS = range(61000, 65536)
#: Seconds to wait for another command that starts or ends the proxy.
_TIMEOUT = 30.0
_RETRY_INTERVAL = 0.02

#: Gives one end of a socket pair to the copy's runner, for a new dialer. It raises OSError if the copy is down.
RequestDialer = Callable[[socket.socket], None]


class ProxyOptions(NamedTuple):
    """What a command asks of a proxy that it starts. `homes` has the user's state homes."""

    any_user: bool
    homes: Sequence[str]
    request_dialer: RequestDialer


class ProxyConnection:
    """A command's connection to a proxy, which keeps that running. The constructor raises OSError."""

    def __init__(self, sock: socket.socket) -> None:
        self._sock = sock
        sock.settimeout(_TIMEOUT)
        greeting = wire.receive(sock)
        self.port: int = greeting["port"]
        self.any_user: bool = greeting["any_user"]

    def request_report(self) -> None:
        """Have the proxy report its next client. Raises OSError."""
        self._sock.sendall(b"\0")
        wire.receive(self._sock)

    def has_report(self) -> bool:
        """Return whether a client has arrived since `request_report`."""
        with suppress(OSError):
            return bool(select.select([self._sock], [], [], 0)[0] and self._sock.recv(1, socket.MSG_PEEK))
        return False

    def wait_closed(self) -> None:
        """Wait until the proxy exits, which it does not do by itself while a command is connected."""
        select.select([self._sock], [], [])

    def close(self) -> None:
        self._sock.close()


def connect(directory: BrowserDir, options: ProxyOptions) -> ProxyConnection:
    """Connect to a copy's proxy, and start that if it does not run. Raises SwitchError."""
    deadline = time.monotonic() + _TIMEOUT
    while time.monotonic() < deadline:
        try:
            sock = directory.connect() or _spawn(directory, options)
        except OSError as error:
            raise SwitchError(
                f"cannot start the browser's proxy in {directory.path} ({error.strerror}): fix that, or set "
                "XDG_STATE_HOME to a folder that you can write to"
            ) from None
        if sock is not None:
            with suppress(OSError):  # it was exiting
                return ProxyConnection(sock)
            sock.close()
        time.sleep(_RETRY_INTERVAL)
    raise SwitchError(f"the browser's proxy does not answer: end the process {PROCESS_NAME}, and try again")


def _spawn(directory: BrowserDir, options: ProxyOptions) -> socket.socket | None:
    """Start a proxy as a daemon, and return a connection to it, or None if another has the lock. Raises OSError."""
    if (lock := directory.lock()) is None:
        return None
    with ExitStack() as stack:
        stack.enter_context(libc.closing_fd(lock))
        listener = stack.enter_context(_listen(directory, options.homes))
        commands = stack.enter_context(directory.listen())
        log = stack.enter_context(open(directory.proxy_log, "wb"))
        if (connection := directory.connect()) is not None:  # first, so that the proxy has a reason to run
            fds = [lock, listener.fileno(), commands.fileno()]
            serve = partial(
                proxy_process.serve, directory, listener, commands, options.any_user, options.request_dialer
            )
            processes.spawn_daemon(PROCESS_NAME, serve, fds, log.fileno(), connection.close)
    return connection


def _listen(directory: BrowserDir, homes: Sequence[str]) -> socket.socket:
    """Listen at the copy's lasting port, or at a new one if no window depends on that. Raises OSError, SwitchError."""
    if saved := directory.saved_port():
        if listener := _listen_at(saved):
            directory.save_port(saved)  # the copy may have moved
            return listener
        if directory.browser_processes():
            raise SwitchError(
                f"the open windows of {directory.record.name} use port {saved} as their proxy, which another program "
                "has taken: close them, and try again"
            )
    for port in _unused_ports({each.record.port for each in profiles.all_dirs(homes)}):
        if listener := _listen_at(port):
            directory.save_port(port)
            return listener
    raise OSError(errno.EADDRINUSE, "no port is free")


def _unused_ports(saved: Collection[int]) -> list[int]:
    """Return the possible ports in random order. Another copy's window may still use a `saved` one."""
    ports = [port for port in _PORTS if port not in saved]
    random.shuffle(ports)
    return ports


def _listen_at(port: int) -> socket.socket | None:
    """Return a listener that no program under AppSwitch reaches, or None if the port is in use. Raises OSError."""
    listener = socket.socket()
    try:
        sock_diag.mark_as_private(listener)
        splice.prepare(listener)  # the clients inherit these options
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.bind((PROXY_ADDRESS, port))
        listener.listen(socket.SOMAXCONN)
    except OSError as error:
        listener.close()
        if error.errno == errno.EADDRINUSE:
            return None
        raise
    return listener
