"""Failover between egress gateways, which connect programs to the outside. Like dialer.py, it has no sockets or timers.

A gateway with a dead uplink looks the same as a silent destination: the gateway acknowledges the request, and then
nothing comes. Such gateways are therefore retried in rounds, each twice as long as the last. They count as failed only
if another gateway reaches the destination at its first try.
"""

import errno
import os
import time
from collections.abc import Callable, Iterable

from appswitch.model.cluster.gateway import NO_EGRESS_GATEWAY
from appswitch.model.service import Service
from appswitch.peer.dialer import CONNECT_TIMEOUT, LAST_TIMEOUT, Dialer
from appswitch.peer.egress_gateways import THIS_HOST
from appswitch.peer.header import egress
from appswitch.peer.hosts import Hosts

#: Seconds to wait for a destination. Linux gives up after 127 s by default (tcp_syn_retries).
DESTINATION_TIMEOUT = 150.0
#: Seconds after which a lost SYN is sent again (RFC 6298, 2.1).
_SYN_RETRY = 1.0
_NO_ROUTE = (errno.ENETUNREACH, errno.EHOSTUNREACH, errno.EAFNOSUPPORT)
_OVERLOADED = (errno.EADDRNOTAVAIL, errno.ENOBUFS, errno.EMFILE, errno.ENFILE)


class Declined(OSError):
    """This gateway works, but cannot take this connection."""


class GatewayDialer(Dialer):
    """A dialer whose CONNECTED means that a gateway sent its final `reply`, possibly the destination's refusal."""

    reply: egress.GatewayReply

    def __init__(self, hosts: Hosts, rows: Iterable[Service], clock: Callable[[], float] = time.monotonic) -> None:
        super().__init__(hosts, rows, LAST_TIMEOUT, clock)
        #: After FAILED: the errno for the program, and a message about the cause.
        self.program_error, self.failure = errno.ENETUNREACH, NO_EGRESS_GATEWAY
        #: After CONNECTED: whether the program should use this gateway from now on.
        self.should_keep_gateway = False
        self._give_up_at = clock() + DESTINATION_TIMEOUT
        self._acknowledged_at: float | None = None
        #: The gateways that acknowledged and then stayed silent, once for each time.
        self._suspects: list[Service] = []
        self._overloaded = False

    def on_reply(self, reply: egress.GatewayReply) -> bool:
        """Handle a reply of the current gateway, and return whether it is final. Raises Declined to fail over."""
        now = self._clock()
        if reply.code == egress.ACKNOWLEDGED:
            self._acknowledged_at = now
            timeout = CONNECT_TIMEOUT * 2 ** self._suspects.count(self.row) if self.more else DESTINATION_TIMEOUT
            self.extend(min(timeout, self._give_up_at - now))
            return False
        if reply.code in _NO_ROUTE or reply.code in _OVERLOADED:
            raise Declined(reply.code, os.strerror(reply.code))
        self.reply = reply
        is_prompt = now - (self._acknowledged_at or now) < _SYN_RETRY
        # The destination has answered this gateway's first SYN, so the silent gateways have failed.
        conclusive = reply.code in (0, errno.ECONNREFUSED) and is_prompt and self.row not in self._suspects
        for row in self._suspects if conclusive else ():
            self._hosts.failed(row, errno.EHOSTUNREACH, now)
        self.should_keep_gateway = not self._overloaded and (conclusive or not self._suspects)
        return True

    def _begin(self, row: Service) -> None:
        self._acknowledged_at = None
        super()._begin(row)

    def _timed_out(self) -> None:
        if self._acknowledged_at is None:
            super()._timed_out()
            return
        self._suspects.append(self.row)
        if self._clock() < self._give_up_at:
            self._rows.append(self.row)
        else:
            self._rows.clear()

    def _failed(self, error: OSError) -> None:
        code = error.errno or errno.ECONNREFUSED
        if isinstance(error, Declined):
            self._overloaded |= code in _OVERLOADED
            self.program_error = errno.ENOBUFS if code in _OVERLOADED else code
            self.failure = f"gateway {self._name()}: {os.strerror(code)}"
            self._abort(error)
            return
        if self._acknowledged_at is not None and code == errno.ETIMEDOUT:
            self.program_error, self.failure = code, os.strerror(code)
        else:
            self.failure = f"cannot reach gateway {self._name()}: {os.strerror(code)}"
        super()._failed(error)

    def _name(self) -> str:
        return self._hosts.node.host if self.row.host == THIS_HOST else self.row.host
