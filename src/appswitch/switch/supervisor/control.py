"""The control socket: clients come, ask one thing after the other, and go; a slow one waits by itself."""

from __future__ import annotations

import logging
import os
import select
import socket
from collections import Counter
from collections.abc import Callable
from functools import partial

from appswitch.control import wire
from appswitch.control.errors import SwitchError
from appswitch.linux.acceptor import Acceptor
from appswitch.switch import other_hosts
from appswitch.switch.loop import SupervisorLoop
from appswitch.switch.registry import ProgramEntry
from appswitch.switch.supervisor import descriptors

log = logging.getLogger("appswitch.supervisor")

#: Seconds that a client may take for its request, and a program from its identity to its start.
PATIENCE = 10.0
#: Connections pending at a time: in all, and of one user (but root and the switch's own).
CLIENTS, CLIENTS_OF_USER = 1024, 128
#: Seconds without new clients when the system has no descriptor left for one.
_PAUSE = 1.0


class Client:
    """A connection to the control socket. `entry`: the identity that it holds; `busy`: it waits for our answer."""

    __slots__ = ("busy", "entry", "fds", "incoming", "is_launcher", "pid", "sock", "uid")

    def __init__(self, sock: socket.socket) -> None:
        self.sock = sock
        self.pid, self.uid = wire.peer_credentials(sock)
        self.incoming = wire.MessageReader()
        #: The descriptors of the request that is being handled. They are closed unless its handler takes them.
        self.fds: list[int] = []
        self.entry: ProgramEntry | None = None
        self.is_launcher = False
        self.busy = False


def listen(path: str, mode: int, gid: int | None) -> socket.socket:
    """The control socket, which users may connect to as its mode and group say. SwitchError when it cannot be made."""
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
        raise SwitchError(f"cannot create the control socket {path}: {error.strerror or error}") from None
    return listener


def _log_exhaustion(error: OSError) -> None:
    log.warning("no client can be accepted for a while: %s", error)


class Control:
    """`handle` is called with each whole request; what it raises as
    SwitchError is told the client. `late` is called when a client's time is over, `gone` when a client is dropped.
    """

    def __init__(
        self,
        loop: SupervisorLoop,
        handle: Callable[[Client, wire.Message], None],
        late: Callable[[Client], None],
        gone: Callable[[Client], None],
    ) -> None:
        self._loop = loop
        self._listener: socket.socket | None = None
        self._handle, self._late, self._gone = handle, late, gone
        self._uid = os.geteuid()
        #: Each with the id of its timeout.
        self._clients: dict[Client, int] = {}
        self._acceptor: Acceptor | None = None

    def open(self, listener: socket.socket) -> None:
        """Let clients come."""
        self._listener = listener
        # One client a turn, so that a burst waits in the kernel's queue and does not count against the limits.
        self._acceptor = Acceptor(
            self._loop, listener.fileno(), self._on_accept, _log_exhaustion, batch=1, retry_delay=_PAUSE
        )
        self._acceptor.start()

    def __contains__(self, client: Client) -> bool:
        return client in self._clients

    def _on_timeout(self, client: Client) -> None:
        self._late(client)
        self.drop(client)

    def renew(self, client: Client) -> None:
        """Its time begins anew."""
        self._loop.cancel(self._clients.get(client, 0))
        self._clients[client] = self._loop.call_later(PATIENCE, partial(self._on_timeout, client))

    def reply(self, client: Client, reply: wire.Message) -> bool:
        """Replies are small: one that does not fit into the socket's buffer is to a client that reads nothing."""
        return self.send(client, wire.encode(reply))

    def send(self, client: Client, data: bytes) -> bool:
        """The same with a reply that is encoded already."""
        try:
            return client.sock.send(data, socket.MSG_NOSIGNAL | socket.MSG_DONTWAIT) == len(data)
        except OSError:
            return False

    def refuse(self, client: Client, reason: str) -> None:
        """Tell the client why not, and drop it."""
        self.reply(client, {"ok": False, "error": reason})
        self.drop(client)

    def drop(self, client: Client) -> None:
        """End the connection."""
        if self.release(client):
            self._loop.close_later([client.sock.detach()])

    def release(self, client: Client) -> bool:
        """Forget the connection without ending it; False when it is forgotten already."""
        if client not in self._clients:
            return False
        self._loop.cancel(self._clients.pop(client))
        self._loop.forget(client.sock.fileno())
        client.incoming.close()
        self._gone(client)
        return True

    def close(self, reason: str) -> None:
        """No more clients; those that are pending are told."""
        if self._acceptor is not None:
            self._acceptor.stop()
        if self._listener is not None:
            self._loop.close_later([self._listener.detach()])
            self._listener = None
        for client in list(self._clients):
            self.refuse(client, reason)

    def abandon(self) -> None:
        """In a forked process: let go of every descriptor without closing it."""
        for client in self._clients:
            client.sock.detach()
        if self._listener is not None:
            self._listener.detach()

    def _on_accept(self, fd: int, _address: object) -> None:
        sock = socket.socket(fileno=fd)
        sock.setblocking(False)
        client = Client(sock)
        if self._crowded(client.uid):
            self.reply(client, {"ok": False, "error": "the switch has too many requests at once: try again"})
            sock.close()
            return
        self.renew(client)
        self._loop.watch(sock.fileno(), select.EPOLLIN, partial(self._on_client, client))

    def _crowded(self, uid: int) -> bool:
        if len(self._clients) >= CLIENTS:
            return True
        if uid in (0, self._uid):
            return False
        return Counter(client.uid for client in self._clients)[uid] >= CLIENTS_OF_USER

    def _on_client(self, client: Client, _: int) -> None:
        try:
            client.incoming.receive(client.sock)
            whole = client.incoming.take()
        except (BlockingIOError, InterruptedError):
            return
        except wire.MalformedMessage as error:
            log.warning("a client of user %d sent a malformed request: %s", client.uid, error)
            self.refuse(client, f"the request is malformed ({error}): use `appswitch`")
            return
        except OSError:
            self.drop(client)
            return
        if whole is None:
            return
        message, fds = whole
        if client.busy:
            descriptors.close_all(fds)
            self.drop(client)
            return
        client.uid = other_hosts.acting_user(client.uid, message)
        client.fds = fds
        try:
            self._handle(client, message)
        except SwitchError as error:
            self.refuse(client, str(error))
        except Exception:
            log.exception("a request of user %d failed", client.uid)
            self.refuse(client, "the switch failed on this request: see its log")
        finally:
            while client.fds:
                os.close(client.fds.pop())
