"""Records a flow when the relay answers a DNS message that only the server which the program named could answer."""

import time

from appswitch.dns import message as dns
from appswitch.limits.log_limiter import LogLimiter
from appswitch.linux.sockets.sockopt import DNS_PORT
from appswitch.model.address import unpack
from appswitch.model.service import TCP, UDP
from appswitch.model.telemetry.flow import FAILED, Flow
from appswitch.relay.dns.query import ProgramQuery
from appswitch.relay.dns.recording import INTERVAL, MAX_FLOWS, DnsRecording
from appswitch.table.outside.dns_servers import is_outside_server
from appswitch.table.store import Table


class InterceptionHints:
    def __init__(self, table: Table, virtual_range: str, recording: DnsRecording) -> None:
        self._table = table
        self._virtual_range = virtual_range
        self._recording = recording
        self._limiter = LogLimiter(INTERVAL, MAX_FLOWS)

    def note(self, query: ProgramQuery) -> None:
        """Name `--direct-dns` for an update, or a query without recursion, that was meant for an outside server."""
        _, flags, *_ = dns.HEADER.unpack_from(query.message)
        is_update = dns.opcode(flags) == dns.UPDATE
        asker = query.asker
        if (flags & dns.RD and not is_update) or asker is None or asker.identity is None or query.server is None:
            return
        if asker.has_engine_names and not asker.enforces_allow_list and not is_update:
            return  # the relay forwards such a container's query to the server that it names
        if not is_outside_server(self._table, self._virtual_range, asker.container, query.server):
            return
        if self._limiter.should_log(asker.id, (query.server, is_update), time.monotonic()):
            subject = "a DNS update" if is_update else "a DNS query without recursion"
            reason = f"the switch intercepted {subject}: to reach this server, add --direct-dns"
            protocol = TCP if query.over_tcp else UDP
            flow = Flow(asker.identity.label, asker.id, None, unpack(query.server), DNS_PORT, protocol, FAILED, reason)
            self._recording.flows.add(flow)

    def forget(self, program: int) -> None:
        self._limiter.forget(program)
