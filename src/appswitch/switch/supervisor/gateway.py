"""Starts the gateway process, and stores its sockets in the keeper, a process that outlives the supervisor.

The gateway *splices* connections: it copies data between two sockets, for traffic from and to the outside, or when a
worker sends it a pair over the splice queue. After a crash or an upgrade, the previous supervisor's gateway keeps
running as a *former* gateway until its connections have closed.
"""

from __future__ import annotations

import select
import socket
from functools import partial

from appswitch.channel import messages
from appswitch.switch.fd_store import with_prefix
from appswitch.switch.processes import kill
from appswitch.switch.supervisor.child import Child
from appswitch.switch.supervisor.context import SupervisorContext

_PORT, _FORMER = "gateway/port/", "gateway/former/"
_QUEUE = "gateway/queue"


class GatewayLink:
    def __init__(self, context: SupervisorContext) -> None:
        self._loop, self._keeper, self._children = context.loop, context.keeper, context.children
        self._child = context.roles.gateway

    def start(self, *, has_roles: bool) -> None:
        """Start the process now if this host is an ingress or egress gateway, or else at the first splice."""
        if has_roles:
            self._children.start(self._child)
        else:
            self._loop.watch(self._queue()[1], select.EPOLLIN, self._on_first_splice)

    def _on_first_splice(self, _events: int) -> None:
        self._loop.forget(self._queue()[1])
        if self._keeper.stored.keys().isdisjoint(("end", "way")):  # these keys mean: stopping, upgrading
            self._children.start(self._child)

    def _queue(self) -> list[int]:
        """Return the splice queue, a socket pair that survives restarts: [the workers' end, the gateway's end]."""
        if _QUEUE not in self._keeper.stored:
            pair = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)
            self._keeper.put(_QUEUE, {}, [end.detach() for end in pair])
        return self._keeper.stored[_QUEUE].fds

    def on_worker_start(self, worker: Child) -> None:
        self._children.send(worker, 0, messages.SpliceQueue(self._queue()[0]))

    def resume(self) -> None:
        """Let the previous supervisor's gateway finish its connections, instead of waiting for its exit."""
        key = f"child/{self._child.role}"
        if (item := self._keeper.stored.get(key)) is not None:
            self._keeper.put(f"{_FORMER}{item.document['pid']}", {}, item.fds[:1])  # its pidfd, not its channel
            self._keeper.drop(key)
            self._loop.close_later(item.fds[1:])
        for pid, item in with_prefix(self._keeper.stored, _FORMER).items():
            self._loop.watch(item.fds[0], select.EPOLLIN, partial(self._drop, _FORMER + pid))  # when it exits

    def former_pids(self) -> list[int]:
        return [int(pid) for pid in with_prefix(self._keeper.stored, _FORMER)]

    def kill_former(self) -> None:
        for item in with_prefix(self._keeper.stored, _FORMER).values():
            kill(item.fds[0])

    def on_gateway_start(self) -> None:
        self._children.send(self._child, 0, messages.SpliceQueue(self._queue()[1]))
        for key, item in with_prefix(self._keeper.stored, _PORT).items():
            self._children.send(self._child, 0, messages.Keep(key, item.fds))
        self._children.send(self._child, 0, messages.StartGateway())

    def on_message(self, message: messages.Keep | messages.Forget) -> None:
        """Store (`Keep`) or close (`Forget`) the sockets of one port, which a restarted gateway gets back."""
        self._drop(_PORT + message.key)
        if isinstance(message, messages.Keep) and message.fds:
            self._keeper.put(_PORT + message.key, {}, message.fds)

    def _drop(self, key: str, _events: int = 0) -> None:
        if (item := self._keeper.stored.get(key)) is not None:
            self._keeper.drop(key)
            self._loop.close_later(item.fds)
