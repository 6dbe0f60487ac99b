"""Compares claims and holds with the host's current routes and resolvers.

model/outside_claims.py makes the decision.
"""

import os
from collections.abc import Iterable, Sequence
from ipaddress import IPv4Network
from typing import NamedTuple

from appswitch.dns import resolv_conf
from appswitch.linux.network import routes
from appswitch.model import outside_claims
from appswitch.model.identity import Claim
from appswitch.table.store import Table

#: The second file has the servers that systemd-resolved asks, for which the first names only a loopback address.
RESOLVER_FILES = (resolv_conf.HOST_PATH, resolv_conf.RESOLVED_UPSTREAMS_PATH)
_MAX_WARNINGS_LISTED = 10


class OutsideClaims(NamedTuple):
    """Finds the claims that hide a real address. The fields are the switch's settings of these names."""

    network: IPv4Network
    upstreams: Sequence[str]
    outside_addresses: Sequence[str]

    def warnings(self, table: Table, claims: Iterable[Claim]) -> list[str]:
        """Return a warning for each user and address. Only root's switch has any, because no other is shared."""
        if os.geteuid() != 0:
            return []
        owners, outside = table.policy.owners(), self._facts()
        found = (outside_claims.warning(claim, owners, outside, self.network) for claim in claims)
        return sorted(set(filter(None, found)))

    def summary(self, table: Table) -> list[str]:
        """Return the warnings for `status`. Other hosts' claims and holds count too, because they apply here."""
        of_programs = self.warnings(table, table.all_claims())
        return [
            *_shorten(of_programs, "users' programs have", "services"),
            *_shorten(self._hold_warnings(table), "ended programs reserve", "reservations"),
        ]

    def _hold_warnings(self, table: Table) -> list[str]:
        if not (holds := [hold for hold in table.holds.all() if table.names_of(hold.address) is None]):
            return []
        outside = self._facts()
        return sorted(set(filter(None, (outside_claims.hold_warning(hold, outside, self.network) for hold in holds))))

    def _facts(self) -> outside_claims.OutsideFacts:
        declared = [IPv4Network(text) for text in self.outside_addresses]
        resolvers = resolv_conf.HostResolverAddresses(self.upstreams).current()
        return outside_claims.OutsideFacts(resolvers, declared, routes.network_of)


def _shorten(warnings: list[str], who_has: str, command: str) -> list[str]:
    """Replace the warnings beyond the limit by one that counts them."""
    if (more := len(warnings) - _MAX_WARNINGS_LISTED) <= 0:
        return warnings
    rest = f"{who_has} {more} more of this host's outside addresses: see `appswitch {command}`"
    return [*warnings[:_MAX_WARNINGS_LISTED], rest]
