"""Where an egress gateway lets other hosts' programs go. Their own hosts have asked policy already; it asks again."""

from __future__ import annotations

from collections.abc import Collection

from appswitch.gateway.context import Context
from appswitch.linux.routes import is_routed
from appswitch.model.identity import behind
from appswitch.model.policy.party import Party, outsider
from appswitch.model.routing.egress import OUTSIDE, Virtual, is_local


class Destinations:
    """`own`: this host's addresses. `published`: the address, port and protocol of each port that is open here."""

    def __init__(self, context: Context, virtual_range: str) -> None:
        self._context, self._virtual = context, Virtual(virtual_range, is_routed)
        self.own: Collection[bytes] = ()
        self.published: Collection[tuple[bytes, int, int]] = ()

    def denial(self, client: Party, destination: bytes, port: int, proto: int) -> str | None:
        """The rule that forbids it, which is recorded; None when it may go."""
        table = self._context.table
        if refusal := table.policy.owners().gateway_refusal(table.policy.host()):
            rule = refusal
        elif is_local(destination) or (destination in self.own and (destination, port, proto) not in self.published):
            rule = "a gateway does not connect to its own host"  # whose firewall trusts what comes from the host itself
        elif destination in self._virtual or table.names_of(behind(destination)) is not None:
            rule = "a virtual IP is not outside"
        elif (verdict := table.policy.access().verdict(client, outsider(destination), port, proto)).allowed:
            return None
        else:
            rule = verdict.rule
        return self._context.deny(client, OUTSIDE, destination, port, rule)
