"""The proxy's process: it admits a browser's connections on the machine's loopback, and passes them to the dialer.

It runs while a command is connected to its Unix socket, or a browser has one of the copy's profiles open. It is no
program under AppSwitch, so it outlasts the copy and the switch. While the copy is down, its clients are reset.

A command first gets a message of `control.wire` with {port, any_user}. If it sends a byte, it gets an empty message at
once, and another when the next client arrives.
"""

import errno
import os
import random
import select
import socket
import time
from collections.abc import Callable, Collection, Sequence
from contextlib import ExitStack, closing, suppress
from functools import partial
from typing import NamedTuple

from appswitch.app.browse import profiles
from appswitch.app.browse.profiles import BrowserDir
from appswitch.app.browse.settings import PROXY_ADDRESS
from appswitch.control import wire
from appswitch.control.errors import SwitchError
from appswitch.gateway import splice
from appswitch.linux import libc
from appswitch.linux.events.acceptor import Acceptor
from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.sockets import sock_diag
from appswitch.linux.sockets.fd_passing import send_with_fds
from appswitch.model.address import pack
from appswitch.switch import processes

PROCESS_NAME = "appswitch-socks"
#: The ports above Linux's default range of ephemeral ones, where no outgoing connection takes a proxy's lasting port.
_PORTS = range(61000, 65536)
#: Seconds to wait for another command that starts or ends the proxy, and for a dialer that takes no clients.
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
            serve = partial(_serve, directory, options, listener, commands)
            processes.spawn_daemon(PROCESS_NAME, serve, fds, log.fileno(), connection.close)
    return connection


def _serve(directory: BrowserDir, options: ProxyOptions, listener: socket.socket, commands: socket.socket) -> None:
    _Proxy(directory, options, listener, commands).run()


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


class _Proxy:
    def __init__(
        self, directory: BrowserDir, options: ProxyOptions, listener: socket.socket, commands: socket.socket
    ) -> None:
        self._directory = directory
        self._options = options
        self._port: int = listener.getsockname()[1]
        self._loop = EventLoop()
        #: The connected commands, and whether each waits for the next client.
        self._commands: dict[socket.socket, bool] = {}
        #: The pidfd of each of the browser's processes, by pid.
        self._browser: dict[int, int] = {}
        self._dialer: socket.socket | None = None
        Acceptor(self._loop, listener.fileno(), self._on_client).start()
        commands.setblocking(False)
        self._command_acceptor = Acceptor(self._loop, commands.fileno(), self._on_command)
        self._command_acceptor.start()

    def run(self) -> None:
        self._command_acceptor.accept_pending()  # the command that has started this process
        while self._commands or self._browser:
            self._loop.turn()

    # lifetime ---------------------------------------------------------------------------------------

    def _on_command(self, fd: int, _address: object) -> None:
        command = socket.socket(fileno=fd)
        self._commands[command] = False
        self._loop.on_readable(fd, partial(self._on_request, command))
        self._send(command, {"port": self._port, "any_user": self._options.any_user})

    def _on_request(self, command: socket.socket) -> None:
        try:
            data = command.recv(1, socket.MSG_DONTWAIT)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        if data:
            self._commands[command] = True
            self._send(command, {})
            return
        self._loop.forget(command.fileno())
        del self._commands[command]
        command.close()
        self._watch_browser()

    def _send(self, command: socket.socket, message: wire.Message) -> None:
        with suppress(OSError):  # `_on_request` notices a command that has exited
            command.send(wire.encode(message), socket.MSG_DONTWAIT | socket.MSG_NOSIGNAL)

    def _watch_browser(self) -> None:
        for pid in set(self._directory.browser_processes()) - self._browser.keys():
            with suppress(OSError):  # it has exited
                self._browser[pid] = os.pidfd_open(pid)
                self._loop.on_readable(self._browser[pid], partial(self._on_browser_exit, pid))

    def _on_browser_exit(self, pid: int) -> None:
        pidfd = self._browser.pop(pid)
        self._loop.forget(pidfd)
        os.close(pidfd)
        if not self._browser:  # it may have started a successor, as after an update
            self._watch_browser()

    # clients ----------------------------------------------------------------------------------------

    def _on_client(self, fd: int, address: tuple[str, int]) -> None:
        with libc.closing_fd(fd):
            if not self._admits(address):
                return
            for command in [command for command, is_waiting in self._commands.items() if is_waiting]:
                self._commands[command] = False
                self._send(command, {})
            if not self._pass_on(fd):
                self._replace_dialer()
                self._pass_on(fd)

    def _admits(self, client: tuple[str, int]) -> bool:
        if self._options.any_user:
            return True
        try:
            return sock_diag.tcp_owner((pack(client[0]), client[1]), (pack(PROXY_ADDRESS), self._port)) == os.geteuid()
        except OSError:
            return False

    def _pass_on(self, fd: int) -> bool:
        """Send a client to the dialer, and return whether that has worked. One that is starting finds it queued."""
        with suppress(OSError):
            return self._dialer is not None and bool(send_with_fds(self._dialer, b"\0", [fd]))
        return False

    def _replace_dialer(self) -> None:
        if self._dialer is not None:
            self._dialer.close()
        self._dialer, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        self._dialer.settimeout(_TIMEOUT)
        with closing(theirs), suppress(OSError):  # without a runner, the pair is closed, and takes no client
            self._options.request_dialer(theirs)
