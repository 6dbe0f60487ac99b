"""Starts the gateway process, and preserves its sockets when it or the supervisor restarts.

The gateway process copies data between pairs of sockets. It does so for traffic from and to the outside, if this host
is an ingress or egress gateway, and for any pair that a worker sends it over a Unix socket, the *splice queue*.

What must survive a restart is stored in the *keeper*, a process that outlives the supervisor. After a crash or an
upgrade, the previous supervisor's gateway keeps running as a *former* gateway until its connections have closed.
"""

import select
import socket
from functools import partial
from typing import NamedTuple

from appswitch.control.channel import messages
from appswitch.linux.process.processes import kill
from appswitch.switch.fd_store import STOPPING_KEY, UPGRADING_KEY, with_prefix
from appswitch.switch.supervisor.children.child import Child
from appswitch.switch.supervisor.children.child_sockets import ChildSockets
from appswitch.switch.supervisor.context import SupervisorContext

#: Keys in the keeper's store: the sockets of each port, the pidfd of each former gateway, and the splice queue.
_PORT_PREFIX, _FORMER_PREFIX, _QUEUE_KEY = "gateway/port/", "gateway/former/", "gateway/queue"


class _QueueEnds(NamedTuple):
    workers: int
    gateway: int


class GatewayLink:
    def __init__(self, context: SupervisorContext) -> None:
        self._loop, self._keeper, self._children = context.loop, context.keeper, context.children
        self._gateway = context.roles.gateway
        self.sockets = ChildSockets(context, self._gateway, _PORT_PREFIX)

    def start(self, *, is_gateway_host: bool) -> None:
        """Start the process now on an ingress or egress gateway, and elsewhere when a worker first uses the queue."""
        if is_gateway_host:
            self._children.start(self._gateway)
        else:
            self._loop.watch(self._queue().gateway, select.EPOLLIN, self._on_first_splice)

    def _on_first_splice(self, _events: int) -> None:
        self._loop.forget(self._queue().gateway)
        if STOPPING_KEY not in self._keeper.stored and UPGRADING_KEY not in self._keeper.stored:
            self._children.start(self._gateway)

    def _queue(self) -> _QueueEnds:
        """Return the descriptors of the splice queue, which is created on first use."""
        if _QUEUE_KEY not in self._keeper.stored:
            pair = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)
            self._keeper.put(_QUEUE_KEY, {}, [sock.detach() for sock in pair])
        return _QueueEnds(*self._keeper.stored[_QUEUE_KEY].fds)

    def on_worker_start(self, worker: Child) -> None:
        self._children.send(worker, messages.SpliceQueue(self._queue().workers))

    def on_gateway_start(self) -> None:
        """Give a new gateway process the queue, and the sockets that its predecessor has stored."""
        self._children.send(self._gateway, messages.SpliceQueue(self._queue().gateway))
        self.sockets.send_all()
        self._children.send(self._gateway, messages.StartGateway())

    def resume(self) -> None:
        """Record the previous supervisor's gateway as a former one, so that it is not killed like other children."""
        key = f"child/{self._gateway.role}"
        if (item := self._keeper.stored.get(key)) is not None:
            pidfd, *channel = item.fds
            self._keeper.put(f"{_FORMER_PREFIX}{item.document['pid']}", {}, [pidfd])
            self._keeper.drop(key)
            self._loop.close_later(channel)
        for pid, item in with_prefix(self._keeper.stored, _FORMER_PREFIX).items():
            self._loop.watch(item.fds[0], select.EPOLLIN, partial(self._on_former_exit, pid))

    def _on_former_exit(self, pid: str, _events: int) -> None:
        self._close_stored(_FORMER_PREFIX + pid)

    def former_pids(self) -> list[int]:
        return [int(pid) for pid in with_prefix(self._keeper.stored, _FORMER_PREFIX)]

    def kill_former(self) -> None:
        for item in with_prefix(self._keeper.stored, _FORMER_PREFIX).values():
            kill(item.fds[0])

    def _close_stored(self, key: str) -> None:
        if (item := self._keeper.stored.get(key)) is not None:
            self._keeper.drop(key)
            self._loop.close_later(item.fds)
