"""Says so when the relay has taken a DNS message that only the server which the program named could answer."""

import time
from collections.abc import Callable
from functools import partial

from appswitch.dns import message as dns
from appswitch.linux.sockets.sockopt import DNS_PORT
from appswitch.model.address import unpack
from appswitch.model.containers.container import Container
from appswitch.model.service import TCP, UDP
from appswitch.model.telemetry.flow import FAILED, Flow
from appswitch.relay.dns.query import Action, ProgramQuery
from appswitch.relay.dns.recording import INTERVAL, MAX_FLOWS, DnsRecording
from appswitch.table.outside.dns_servers import is_outside_server
from appswitch.table.store import Table
from appswitch.util.limits.log_limiter import LogLimiter

_UPDATE = "the switch intercepted a DNS update: to reach this server, add --direct-dns"
_REFUSED = (
    "the switch refused a query for this server, because the program's lookups are restricted: ask the server in its "
    "/etc/resolv.conf, or add --direct-dns and allow this port"
)


class InterceptionHints:
    """`is_stranger` is that of `DnsInterception`."""

    def __init__(
        self,
        table: Table,
        virtual_range: str,
        recording: DnsRecording,
        is_stranger: Callable[[Container | None, bytes], bool],
    ) -> None:
        self._table = table
        self._virtual_range = virtual_range
        self._recording = recording
        self._is_stranger = is_stranger
        self._limiter = LogLimiter(INTERVAL, MAX_FLOWS)

    def note(self, query: ProgramQuery) -> None:
        """Name `--direct-dns` for an update that was meant for an outside server."""
        _, flags, *_ = dns.HEADER.unpack_from(query.message)
        if dns.opcode(flags) != dns.UPDATE or query.asker is None or query.server is None:
            return
        if is_outside_server(self._table, self._virtual_range, query.asker.container, query.server):
            self._record(query, _UPDATE)

    def refuse_for_stranger(self, query: ProgramQuery) -> Action | None:
        """Refuse a query for a server that the relay does not ask, because another's answer may differ. A `Step`."""
        asker = query.asker
        if asker is None or asker.identity is None or query.server is None:
            return None
        return partial(self._refuse, query) if self._is_stranger(asker.container, query.server) else None

    def _refuse(self, query: ProgramQuery) -> None:
        self._record(query, _REFUSED)
        query.deliver(dns.error(query.message, dns.REFUSED))

    def _record(self, query: ProgramQuery, reason: str) -> None:
        asker = query.asker
        if asker is None or asker.identity is None or query.server is None:
            return
        if self._limiter.should_log(asker.id, (query.server, reason), time.monotonic()):
            protocol = TCP if query.over_tcp else UDP
            flow = Flow(asker.identity.label, asker.id, None, unpack(query.server), DNS_PORT, protocol, FAILED, reason)
            self._recording.flows.add(flow)

    def forget(self, program: int) -> None:
        self._limiter.forget(program)
