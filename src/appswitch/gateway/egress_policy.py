"""Decides which outside destinations an egress gateway connects to for the programs of other hosts.

The program's own host has already applied policy. The gateway applies it again, and also protects its own host.
"""

from collections.abc import Collection, Sequence

from appswitch.gateway.context import Context
from appswitch.model.address import is_v4, unpack
from appswitch.model.identity import vip_behind
from appswitch.model.options.exposure import PublishedSocket
from appswitch.model.policy.by_name import verdict_for_any_name
from appswitch.model.policy.party import Party
from appswitch.model.routing.egress import OUTSIDE, is_local
from appswitch.model.secure.reservation import Reservation, refusal_reason
from appswitch.model.service import TCP
from appswitch.model.telemetry.flow import ENDED
from appswitch.table.routes import virtual_addresses

_VIRTUAL_IP = "a virtual IP is not outside"
_REMEDY = "; if a real server has this address, add it to the gateway's `up --outside-address`"


class EgressPolicy:
    """The caller updates `own_addresses`, and `published`: the (address, port, protocol) of each ingress port."""

    def __init__(self, context: Context, virtual_range: str, outside: Sequence[str] = ()) -> None:
        self._context = context
        self._virtual_range = virtual_addresses(context.table, virtual_range, outside)
        self.own_addresses: Collection[bytes] = ()
        self.published: Collection[tuple[bytes, int, int]] = ()

    def denial(self, client: Party, destination: bytes, port: int, proto: int) -> str | None:
        """Return None if the client may reach the destination. Otherwise record the denial and return its rule."""
        table = self._context.table
        if refusal := table.policy.owners().gateway_refusal(table.policy.host()):
            rule = refusal
        elif is_local(destination) or (
            destination in self.own_addresses and not self._is_published(destination, port, proto)
        ):
            rule = "a gateway does not connect to its own host"  # the host's firewall trusts local traffic
        elif table.is_claimed_for(vip_behind(destination), client.uid):
            rule = _VIRTUAL_IP
        elif destination in self._virtual_range:
            rule = _VIRTUAL_IP + (_REMEDY if is_v4(destination) else "")
        elif isinstance(reserved := table.reservation_at(vip_behind(destination)), Reservation):
            rule = refusal_reason(reserved.host)
        elif reserved is not None and not reserved.yields_to_real_server:
            rule = ENDED
        elif (verdict := verdict_for_any_name(table.policy.access(), client, destination, port, proto)).allowed:
            return None
        else:
            rule = verdict.rule
        return self._context.deny(client, OUTSIDE, destination, port, rule)

    def _is_published(self, address: bytes, port: int, proto: int) -> bool:
        """Return whether a port of this host is an ingress port, or one that a program holds for `--expose`."""
        if (address, port, proto) in self.published:
            return True
        if proto != TCP:
            return False
        wanted = PublishedSocket(unpack(address), port, port)
        records = self._context.table.programs().values()
        return any(wanted.overlaps(PublishedSocket(*place)) for each in records for place in each.get("exposed", ()))
