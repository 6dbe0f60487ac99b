"""Decides what stays reserved after the last program of a name has ended. Such a reservation is a *hold*.

Without a hold, the name of a server that restarts would go to outside DNS, and might lead to a stranger. While a name
is held, it resolves, and connections are refused. A hold prevents nothing else: any live program outranks it, and a
policy that gives the name or the address to another owner ends it.

For example, the only program named `db` runs on host A and crashes. A client on host B keeps reconnecting.

1. A deletes the program's claim from its table. In the same transaction, it stores the result of `HoldRules.hold`
   (`table/holds.py`), so no lookup finds the name missing.
2. The deletion is replicated, and B makes a hold of its own in the same way. So the end needs no further message.
3. The client looks up `db`. B's relay finds no program, but finds the hold (`table/held_names.py`). It answers with the
   same virtual IP as before, and sends no query to the host's resolvers.
4. The client connects, and `route()` refuses it at once, as a stopped server's host would.
5. `db` starts again, on any host. Its new claim deletes the hold on each host, and the client's next attempt succeeds.

If `db` does not return, each host's supervisor deletes the hold after `HOLD_TIME`. Only then does the name go outside.

A name with a dot, or an address outside the virtual range, may be a real server's, for which a mock has stood in. Only
a secure cluster holds those, and not if the program was stopped on purpose. If a name is held and its address is not,
it resolves to the instance address that its program will get again, because a client such as nginx keeps the answer.

Each user of each host has at most `MAX_PER_USER` holds, and all have `MAX_HOLDS`. At either limit, the oldest is
released early. Reservations for absent hosts are not affected.
"""

from collections.abc import Sequence
from ipaddress import IPv4Network
from typing import Any, NamedTuple

from appswitch.model import instance_address
from appswitch.model.address import is_link_local, pack
from appswitch.model.containers.engine_namespace import EngineNamespace
from appswitch.model.identity import DOMAIN, Claim, Refusal, check_name, vip_behind
from appswitch.model.routing.egress import span_of

#: Seconds for which a name is held.
HOLD_TIME = 600.0
#: The limits on the holds of one user of one host, and on all. At each, the oldest of those holds ends.
MAX_PER_USER = 1000
MAX_HOLDS = 32_768
_ADDRESS_SIZE = 16
_MAX_HOST_LENGTH = 255


class Hold(NamedTuple):
    """The hold of an ended `claim`. Its name resolves to `address` until the monotonic clock reaches `until`."""

    claim: Claim
    address: bytes
    until: float
    #: Whether a secure cluster has made it, so that it applies even if a real server has the name or the address.
    is_secure: bool = False
    #: The container whose short name this is, because that decides who sees the name.
    container: EngineNamespace | None = None

    @property
    def yields_to_real_server(self) -> bool:
        """Whether a user has chosen the address, so that it is refused only if no real server is known to have it."""
        return not self.is_secure and not self.claim.derived and self.address == self.claim.vip

    def row(self) -> list[Any]:
        """Return the form for MessagePack."""
        claim = self.claim
        fields = [claim.host, claim.name, claim.vip, claim.uid, claim.derived, claim.stamp]
        return [*fields, self.address, self.until, self.is_secure, self.container and self.container.value()]

    @classmethod
    def of(cls, row: Sequence[Any]) -> Hold:
        """Return the hold for a result of `row` that this host has stored."""
        host, name, vip, uid, derived, stamp, address, until, is_secure, container, *_ = row
        namespace = EngineNamespace.from_record(host, container) if container else None
        return cls(Claim(name, vip, uid, derived, stamp=stamp, host=host), address, until, is_secure, namespace)

    @classmethod
    def parse(cls, row: object) -> Hold | None:
        """Return the hold for another host's result of `row`, or None if that is malformed."""
        match row:
            case [str(host), str() | None as name, bytes(vip), int(uid), bool(), int(), bytes(address), *rest]:
                has_valid_sizes = len(vip) == len(address) == _ADDRESS_SIZE and len(host) <= _MAX_HOST_LENGTH
                if not (has_valid_sizes and uid >= 0 and (name is None or _is_name(name))):
                    return None
                match rest:
                    case [float(until), bool(), _, *_] if until > 0:
                        return cls.of(row)
        return None


def _is_name(text: str) -> bool:
    try:
        return check_name(text) == text
    except Refusal:
        return False


class HoldRules(NamedTuple):
    """What decides on holds: the virtual range, this host's member name, and whether its cluster is secure."""

    network: IPv4Network
    own_name: str = ""
    is_secure: bool = False

    def hold(self, claim: Claim, until: float, hostname_address: bytes = b"") -> Hold | None:
        """Return the hold for a claim that has ended, or None if it gets none."""
        name = claim.name
        if is_unnamed_client(claim) or (name is not None and "." in name and not self.is_secure):
            return None
        if self._is_in_range(hostname_address):
            address = hostname_address
        elif self.is_secure or self._is_in_range(claim.vip):
            address = claim.vip
        elif name is not None:
            address = instance_address.for_program(name, claim.host or self.own_name, self.network, lambda _: True)
        else:
            return None
        return Hold(claim, address, until, self.is_secure)

    def revised(self, hold: Hold) -> Hold | None:
        """Return what these rules leave of a hold that others have made."""
        hostname_address = b"" if hold.address == hold.claim.vip else hold.address
        revised = self.hold(hold.claim, hold.until, hostname_address)
        return revised and revised._replace(container=hold.container)

    def may_be_real(self, claim: Claim) -> bool:
        """Return whether a real server may have the name or the address of a claim."""
        return not is_unnamed_client(claim) and ("." in (claim.name or "") or not self._is_in_range(claim.vip))

    def _is_in_range(self, address: bytes) -> bool:
        first, last = span_of(self.network)
        return first <= address <= last


def is_unnamed_client(claim: Claim) -> bool:
    """Return whether the program had neither a name nor an address that it would get again."""
    return claim.name is None and is_link_local(claim.vip)


def is_target(target: str, name: str | None, address: bytes) -> bool:
    """Return whether a name or an address, as a user types it, selects a reservation."""
    try:
        return address == vip_behind(pack(target))
    except ValueError:
        return bool(name) and name == target.lower().rstrip(".").removesuffix(f".{DOMAIN}")
