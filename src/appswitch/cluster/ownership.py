"""Which of another host's rows the policy's owners let this host use. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

from appswitch.cluster import rows
from appswitch.model.address import pack, unpack
from appswitch.model.containers.sandbox import Sandbox
from appswitch.model.identity import Claim
from appswitch.model.policy.owners import Owners
from appswitch.model.policy.party import Party
from appswitch.model.service import Service
from appswitch.table import gateways, sandboxes


class RowCheck:
    """`claimant` gives the party of a host and user ID. Each method returns why a row is refused, or None."""

    def __init__(self, owners: Owners, claimant: Callable[[str, int], Party]) -> None:
        self.owners, self._claimant = owners, claimant

    def service(self, row: Service) -> str | None:
        return self._refusal(row.host, row.uid, {"name": row.name, "address": row.vip, "tags": row.tags})

    def claim(self, claim: Claim) -> str | None:
        return self._refusal(claim.host, claim.uid, {"name": claim.name, "address": claim.vip})

    def record(self, host: str, kind: str, value: Any) -> str | None:
        if not self.owners:
            return None
        if kind == gateways.GATEWAY:
            return self.owners.gateway_refusal(host)
        if kind == gateways.PUBLICATION:
            match value:
                case [str() | None as name, bytes(vip), int(uid), *_] if len(vip) == 16:
                    return self._refusal(host, uid, {"name": name, "address": vip})
        if kind == sandboxes.KIND and (found := Sandbox.from_record(host, value)) is not None:
            routed = [pack(each.address) for each in found.attachments if each.routed]
            claimed = {"name": found.name, "address": found.vip, "tags": found.tags}
            return self._refusal(host, 0, claimed, found.aliases, routed)
        return None

    def _refusal(
        self,
        host: str,
        uid: int,
        claimed: Mapping[str, Any],
        names: Iterable[str] = (),
        addresses: Iterable[bytes] = (),
    ) -> str | None:
        denial = self.owners and self.owners.refusal(self._claimant(host, uid)._replace(**claimed), names, addresses)
        return denial.rule if denial else None


def claiming(known: Mapping[bytes, bytes]) -> dict[bytes, bytes]:
    """Of a host's rows, those that owners can concern."""
    return {key: value for key, value in known.items() if _is_claiming(key)}


def affected(known: Mapping[bytes, bytes], before: Owners, after: Owners) -> dict[bytes, bytes]:
    """Of a host's rows, those whose verdict may differ between two states of the owners."""
    if (before.entries, before.network) != (after.entries, after.network):
        return claiming(known)
    forms = list(_changed_addresses(before, after))
    return claiming({key: value for key, value in known.items() if any(each in key or each in value for each in forms)})


def _changed_addresses(before: Owners, after: Owners) -> Iterator[bytes]:
    """Rows contain an address either packed or as text."""
    for address in before.held.keys() | after.held.keys():
        if before.held.get(address) != after.held.get(address):
            yield from (address, unpack(address).encode())


def _is_claiming(key: bytes) -> bool:
    if name := rows.record_name(key):
        return name[0] in (gateways.GATEWAY, gateways.PUBLICATION, sandboxes.KIND)
    return rows.is_service(key) or rows.vip_of_claims(key) is not None
