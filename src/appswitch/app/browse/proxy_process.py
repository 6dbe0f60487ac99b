"""The proxy's process: it admits a browser's connections on the machine's loopback, and passes them to the dialer.

It runs while a command is connected to its Unix socket, or a browser has one of the copy's profiles open. It is no
program under AppSwitch, so it outlasts the copy and the switch. While the copy is down, its clients are reset.
"""

import asyncio
import os
import socket
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial

from appswitch.app.browse import profiles
from appswitch.app.browse.profiles import BrowserDir
from appswitch.app.browse.settings import PROXY_ADDRESS
from appswitch.control import wire
from appswitch.linux import libc
from appswitch.linux.events.acceptor import Acceptor
from appswitch.linux.events.async_loop import AsyncLoop
from appswitch.linux.sockets import sock_diag
from appswitch.linux.sockets.fd_passing import send_with_fds
from appswitch.model.address import pack

#: Seconds to wait for a dialer that takes no clients.
_DIALER_TIMEOUT = 30.0


def serve(
    directory: BrowserDir,
    listener: socket.socket,
    commands: socket.socket,
    any_user: bool,
    request_dialer: Callable[[socket.socket], None],
) -> None:
    """Run until neither a command nor a browser needs the proxy."""
    AsyncLoop().run(_Proxy(directory, listener, commands, any_user, request_dialer).run)


class _Proxy:
    def __init__(
        self,
        directory: BrowserDir,
        listener: socket.socket,
        commands: socket.socket,
        any_user: bool,
        request_dialer: Callable[[socket.socket], None],
    ) -> None:
        self._directory = directory
        self._listener = listener
        self._command_listener = commands
        self._any_user = any_user
        self._request_dialer = request_dialer
        self._port: int = listener.getsockname()[1]
        #: The connected commands, and whether each waits for the next client.
        self._commands: dict[socket.socket, bool] = {}
        self._has_no_commands = asyncio.Event()
        self._dialer: socket.socket | None = None

    async def run(self, loop: AsyncLoop) -> None:
        Acceptor(loop, self._listener.fileno(), self._on_client).start()
        self._command_listener.setblocking(False)
        acceptor = Acceptor(loop, self._command_listener.fileno(), partial(self._on_command, loop))
        acceptor.start()
        acceptor.accept_pending()  # the command that has started this process
        while self._commands:
            await self._has_no_commands.wait()
            await self._await_browsers(loop)
        acceptor.stop()  # a command that gets no greeting starts a new proxy

    # lifetime ---------------------------------------------------------------------------------------

    def _on_command(self, loop: AsyncLoop, fd: int, _address: object) -> None:
        command = socket.socket(fileno=fd)
        command.setblocking(False)
        self._commands[command] = False
        self._has_no_commands.clear()
        loop.start(self._serve_command(command))

    async def _serve_command(self, command: socket.socket) -> None:
        with command, suppress(OSError):
            self._send(command, {"port": self._port, "any_user": self._any_user})
            while await asyncio.get_running_loop().sock_recv(command, 1):
                self._commands[command] = True
                self._send(command, {})
        del self._commands[command]
        if not self._commands:
            self._has_no_commands.set()

    def _send(self, command: socket.socket, message: wire.Message) -> None:
        with suppress(OSError):  # `_serve_command` notices a command that has exited
            command.send(wire.encode(message), socket.MSG_NOSIGNAL)

    async def _await_browsers(self, loop: AsyncLoop) -> None:
        """Wait until no browser has one of the copy's profiles. One that exits may have started a successor."""
        while pids := self._directory.browser_processes():
            may_restart = self._directory.has_firefox()
            for pid in pids:
                await _await_exit(loop, pid)
            if may_restart:
                await asyncio.sleep(profiles.RESTART_DELAY)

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
        if self._any_user:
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
        self._dialer.settimeout(_DIALER_TIMEOUT)
        with closing(theirs), suppress(OSError):  # without a runner, the pair is closed, and takes no client
            self._request_dialer(theirs)


async def _await_exit(loop: AsyncLoop, pid: int) -> None:
    with suppress(OSError), libc.closing_fd(os.pidfd_open(pid)) as pidfd:  # it may have exited already
        has_exited = asyncio.Event()
        stop_watching = loop.on_readable(pidfd, has_exited.set)
        await has_exited.wait()
        stop_watching()
