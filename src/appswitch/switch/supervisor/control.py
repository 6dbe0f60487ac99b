"""The server side of the control socket: accepts clients, reads their requests and replies, without ever blocking.

The socket takes `MAX_CLIENTS` connections, and `MAX_CLIENTS_PER_USER` of one user. Further ones are refused.
"""

import logging
import os
import select
import socket
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial

from appswitch.cluster.router import other_hosts
from appswitch.control import wire
from appswitch.control.errors import SwitchError
from appswitch.linux.events import nonblocking
from appswitch.linux.events.acceptor import Acceptor
from appswitch.linux.process import closing, vitals
from appswitch.model.identity import Refusal
from appswitch.switch.loop import SupervisorLoop
from appswitch.switch.registry import ProgramEntry

log = logging.getLogger("appswitch.supervisor")

#: Seconds that a client may take to send a request, and a program to start after it has registered.
CLIENT_TIMEOUT = 10.0
#: The maximum number of open connections: in total, and for each user other than root and the switch's owner.
MAX_CLIENTS, MAX_CLIENTS_PER_USER = 1024, 128
#: The maximum number of open connections from all sandboxes, and from each. A request from one is at most this long.
MAX_RESTRICTED_CLIENTS, MAX_CLIENTS_PER_SANDBOX, _RESTRICTED_REQUEST_LIMIT = 256, 16, 64 << 10
#: Seconds to stop accepting when no descriptor is left.
_ACCEPT_RETRY_DELAY = 1.0
#: How many processes may wait to close one user's files. The switch then takes no descriptors from that user.
MAX_CLOSERS_PER_USER = 16


class ControlClient:
    """One connection. `entry` is the program that it has registered, and `busy` is set while it awaits a reply.

    `sandbox` is the program from whose restricted socket it comes, or None for the control socket.
    """

    __slots__ = ("busy", "entry", "fds", "incoming", "is_launcher", "pid", "sandbox", "sock", "uid")

    def __init__(self, sock: socket.socket, sandbox: ProgramEntry | None = None) -> None:
        self.sock = sock
        self.sandbox = sandbox
        self.pid, self.uid = wire.peer_credentials(sock)
        self.incoming = wire.MessageReader(wire.REQUEST_LIMIT if sandbox is None else _RESTRICTED_REQUEST_LIMIT)
        #: The descriptors of the request that is being handled. They are closed unless its handler takes them.
        self.fds: list[int] = []
        self.entry: ProgramEntry | None = None
        self.is_launcher = False  # the client is the C version of `appswitch run`
        self.busy = False

    @property
    def is_owner_or_root(self) -> bool:
        return self.sandbox is None and self.uid in (0, os.geteuid())

    def has_hung_up(self) -> bool:
        """Return whether the client has closed its connection, as a command does when it times out."""
        hangup = select.poll()
        hangup.register(self.sock, select.POLLHUP)
        return bool(hangup.poll(0))

    @property
    def account(self) -> int:
        """Whose limits apply: its user's ID, or a negative number that stands for all sandboxes of that user."""
        return self.uid if self.sandbox is None else -1 - self.sandbox.identity.uid


OnRequest = Callable[[ControlClient, wire.Message], None]


def listen(path: str, mode: int, gid: int | None) -> socket.socket:
    """Create a listening UNIX socket with this mode and group. Raises SwitchError if that fails."""
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_CLOEXEC)
    try:
        listener.setblocking(False)
        listener.bind(path)
        if gid is not None:
            os.chown(path, -1, gid)
        os.chmod(path, mode)
        listener.listen(128)
    except OSError as error:
        listener.close()
        raise SwitchError(f"cannot create the socket {path}: {error.strerror or error}") from None
    return listener


def _accept_without_waiting[T](listener: int, accept: Callable[[], T]) -> T:
    with nonblocking.interrupted(listener):  # a sandbox's user may have a copy of its listener
        return accept()


def _read_request(client: ControlClient) -> tuple[wire.Message, list[int]] | None:
    """Read once, and return the request if it is complete. Raises OSError, MalformedMessage or SwitchError.

    A file whose file system may hang is never kept for a later turn, because each forked child would have to close it.
    """
    takes_fds = closing.waiting(client.account) < MAX_CLOSERS_PER_USER
    with nonblocking.interrupted():  # the kernel discards the descriptors that are not taken
        client.incoming.receive(client.sock, wire.FDS_LIMIT if takes_fds else 0)
    has_file = any(map(closing.may_block, client.incoming.fds))
    request = client.incoming.take()
    if request is not None and request[0].get("op") == wire.AttachDescriptors.op:
        if not takes_fds:
            raise SwitchError("files that you gave to the switch earlier do not close: unmount their file system")
    elif has_file:
        closing.in_background(request[1] if request else (), client.account)
        raise wire.MalformedMessage("a file is attached to it")
    return request


@dataclass(eq=False, repr=False)
class ControlServer:
    """Calls `on_request` with each complete request, and sends any SwitchError or Refusal from it to the client."""

    _loop: SupervisorLoop
    _on_request: OnRequest
    _report_timeout: Callable[[ControlClient], None]
    _on_close: Callable[[ControlClient], None]
    _listener: socket.socket | None = None
    #: Maps each client to the ID of its timeout.
    _clients: dict[ControlClient, int] = field(default_factory=dict)
    _acceptor: Acceptor | None = None
    #: The acceptor of each sandbox's restricted socket, by program number.
    _restricted: dict[int, Acceptor] = field(default_factory=dict)

    def open(self, listener: socket.socket) -> None:
        self._listener = listener
        self._acceptor = self._accept_from(listener.fileno(), None, self._on_request)

    def open_restricted(self, fd: int, sandbox: ProgramEntry, on_request: OnRequest) -> None:
        """Also serve a sandbox's listener, which the caller owns. Its requests go to `on_request` only."""
        if self._listener is not None and sandbox.number not in self._restricted:
            self._restricted[sandbox.number] = self._accept_from(fd, sandbox, on_request)

    def close_restricted(self, sandbox: ProgramEntry) -> None:
        if (acceptor := self._restricted.pop(sandbox.number, None)) is not None:
            acceptor.stop()
        for client in [client for client in self._clients if client.sandbox is sandbox]:
            self.drop(client)

    def _accept_from(self, fd: int, sandbox: ProgramEntry | None, on_request: OnRequest) -> Acceptor:
        on_accept = partial(self._on_accept, sandbox, on_request)
        warn = partial(log.warning, "no client can be accepted for a while: %s")
        # Accept one client per turn, so that a burst waits in the kernel's queue and does not count against the limits.
        accept = partial(_accept_without_waiting, fd)
        acceptor = Acceptor(
            self._loop, fd, on_accept, warn, run_accept=accept, batch=1, retry_delay=_ACCEPT_RETRY_DELAY
        )
        acceptor.start()
        return acceptor

    def __contains__(self, client: ControlClient) -> bool:
        return client in self._clients

    def _on_timeout(self, client: ControlClient) -> None:
        self._report_timeout(client)
        self.drop(client)

    def reset_timeout(self, client: ControlClient) -> None:
        self._loop.cancel(self._clients.get(client, 0))
        self._clients[client] = self._loop.call_later(CLIENT_TIMEOUT, partial(self._on_timeout, client))

    def cancel_timeout(self, client: ControlClient) -> None:
        """Keep a client for as long as it stays connected."""
        self._loop.cancel(self._clients[client])

    def reply(self, client: ControlClient, reply: wire.Message) -> bool:
        """Send a reply, and return whether it fit. Replies are small, so only a client that never reads has no room."""
        return self.send(client, wire.encode(reply))

    def send(self, client: ControlClient, data: bytes) -> bool:
        """Send a reply that is already encoded, and return whether it fit."""
        try:
            return client.sock.send(data, socket.MSG_NOSIGNAL | socket.MSG_DONTWAIT) == len(data)
        except OSError:
            return False

    def finish(self, client: ControlClient, reply: wire.Message) -> None:
        """Send a reply and close the connection."""
        self.reply(client, reply)
        self.drop(client)

    def refuse(self, client: ControlClient, reason: str) -> None:
        self.finish(client, {"ok": False, "error": reason})

    def drop(self, client: ControlClient) -> None:
        if self.release(client):
            self._loop.close_later([client.sock.detach()])

    def release(self, client: ControlClient) -> bool:
        """Stop managing the connection but leave it open. Return False if it was already released."""
        if client not in self._clients:
            return False
        self._loop.cancel(self._clients.pop(client))
        self._loop.forget(client.sock.fileno())
        closing.in_background(client.incoming.take_fds(), client.account)
        self._on_close(client)
        return True

    def close(self, reason: str) -> None:
        """Stop accepting, and refuse the connected clients."""
        if self._acceptor is not None:
            self._acceptor.stop()
        while self._restricted:
            self._restricted.popitem()[1].stop()
        if self._listener is not None:
            self._loop.close_later([self._listener.detach()])
            self._listener = None
        for client in list(self._clients):
            self.refuse(client, reason)

    def abandon(self) -> None:
        """Release all sockets without closing them, in a forked process."""
        for client in self._clients:
            client.sock.detach()
        if self._listener is not None:
            self._listener.detach()

    def _on_accept(self, sandbox: ProgramEntry | None, on_request: OnRequest, fd: int, _address: object) -> None:
        sock = socket.socket(fileno=fd)
        sock.setblocking(False)
        client = ControlClient(sock, sandbox)
        if self._is_over_limit(client):
            self.reply(client, {"ok": False, "error": "the switch has too many requests at once: try again"})
            self._loop.close_later([sock.detach()])
            return
        self.reset_timeout(client)
        self._loop.watch(sock.fileno(), select.EPOLLIN, partial(self._on_client, client, on_request))

    def _is_over_limit(self, client: ControlClient) -> bool:
        if len(self._clients) >= MAX_CLIENTS:
            return True
        if client.sandbox is not None:
            sandboxes = [other.sandbox.number for other in self._clients if other.sandbox is not None]
            own = sandboxes.count(client.sandbox.number)
            return len(sandboxes) >= MAX_RESTRICTED_CLIENTS or own >= MAX_CLIENTS_PER_SANDBOX
        if client.is_owner_or_root:
            return False
        return sum(other.account == client.account for other in self._clients) >= MAX_CLIENTS_PER_USER

    def _on_client(self, client: ControlClient, on_request: OnRequest, events: int) -> None:
        try:
            request = _read_request(client)
        except BlockingIOError, InterruptedError:
            return
        except SwitchError as error:
            self.refuse(client, str(error))
            return
        except wire.MalformedMessage as error:
            if client.sandbox is None:  # a sandbox must not fill the log
                log.warning("a client of user %d sent a malformed request: %s", client.uid, error)
            self.refuse(client, f"the request is malformed ({error}): use `appswitch`")
            return
        except OSError:
            if client.busy and not events & (select.EPOLLHUP | select.EPOLLERR):
                self._loop.change(client.sock.fileno(), 0)  # it has only stopped sending, and still awaits its reply
            else:
                self.drop(client)
            return
        if request is None:
            return
        message, fds = request
        if client.busy:
            closing.in_background(fds, client.account)
            self.drop(client)
            return
        account = client.account
        if client.sandbox is None:
            client.uid = other_hosts.acting_user(client.uid, message)
        client.fds = fds
        try:
            on_request(client, message)
        except (SwitchError, Refusal) as error:
            self.refuse(client, str(error))
        except Exception as error:
            log.exception("a request of user %d failed", client.uid)
            if vitals.is_shortage(error):
                self._loop.on_shortage()
                self.refuse(client, "the switch is out of file descriptors: stop some programs, or raise its limit")
            else:
                self.refuse(client, "the switch failed on this request: see its log")
        finally:
            fds, client.fds = client.fds, []
            closing.in_background(fds, account)
