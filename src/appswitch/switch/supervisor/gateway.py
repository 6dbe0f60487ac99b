"""The supervisor's side of the gateway process: stores its ports, and tracks former gateways that are draining."""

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
        """Start the gateway now if the host has a gateway role, or else when a worker first needs a splice."""
        if has_roles:
            self._children.start(self._child)
        else:
            self._loop.watch(self._queue()[1], select.EPOLLIN, self._on_first_splice)

    def _on_first_splice(self, _events: int) -> None:
        self._loop.forget(self._queue()[1])
        if self._keeper.stored.keys().isdisjoint(("end", "way")):
            self._children.start(self._child)

    def _queue(self) -> list[int]:
        """Return the workers' and the gateway's end of the splice queue, which survives a restart of either."""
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
            self._keeper.put(f"{_FORMER}{item.document['pid']}", {}, item.fds[:1])
            self._keeper.drop(key)
            self._loop.close_later(item.fds[1:])
        for pid, item in with_prefix(self._keeper.stored, _FORMER).items():
            self._loop.watch(item.fds[0], select.EPOLLIN, partial(self._drop, _FORMER + pid))

    def former_pids(self) -> list[int]:
        """Return the process IDs of the former gateways."""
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
        self._drop(_PORT + message.key)
        if isinstance(message, messages.Keep) and message.fds:
            self._keeper.put(_PORT + message.key, {}, message.fds)

    def _drop(self, key: str, _events: int = 0) -> None:
        if (item := self._keeper.stored.get(key)) is not None:
            self._keeper.drop(key)
            self._loop.close_later(item.fds)
