"""Checks other hosts' rows in the service table against the policy's `[[owner]]` entries. No I/O.

These reserve names, addresses and tags for certain users and hosts. mirror.py ignores the rows that fail, so that no
host can impersonate a service. A row is a service, a *claim* (a program's right to a name and virtual IP) or a
*record*: a gateway, a port published on gateways, or an *engine namespace* (a container's network namespace, which root
claims).
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from appswitch.cluster import rows
from appswitch.model.address import pack, unpack
from appswitch.model.containers.engine_namespace import EngineNamespace
from appswitch.model.identity import Claim
from appswitch.model.instance_address import InstanceAddresses
from appswitch.model.policy.owners import Owners
from appswitch.model.policy.party import Party
from appswitch.model.service import Service
from appswitch.table.cluster import gateways
from appswitch.table.cluster.record_index import INSTANCE
from appswitch.table.containers import engine_namespaces


@dataclass(eq=False, repr=False)
class RowCheck:
    """Each method returns the rule that refuses a row, or None."""

    owners: Owners
    _claimant: Callable[[str, int], Party]  # describes a user, given by host and uid, to the policy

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
        if (
            kind == engine_namespaces.KIND
            and (engine_namespace := EngineNamespace.from_record(host, value)) is not None
        ):
            routed = [pack(attachment.address) for attachment in engine_namespace.attachments if attachment.routed]
            claimed = {"name": engine_namespace.name, "address": engine_namespace.vip, "tags": engine_namespace.tags}
            return self._refusal(host, 0, claimed, engine_namespace.aliases, routed)
        if kind == INSTANCE and (instance := InstanceAddresses.from_record(host, value)) is not None:
            return self._refusal(host, instance.uid, {}, addresses=instance.addresses)  # its claims cover the rest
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


def subject_to_owners(host_rows: Mapping[bytes, bytes]) -> dict[bytes, bytes]:
    return {key: value for key, value in host_rows.items() if _is_subject_to_owners(key)}


def affected(host_rows: Mapping[bytes, bytes], before: Owners, after: Owners) -> dict[bytes, bytes]:
    """Return those of a host's rows that a change of the owners from `before` to `after` may accept or refuse anew."""
    candidates = subject_to_owners(host_rows)
    if (before.entries, before.network) != (after.entries, after.network):
        return candidates
    changed = list(_changed_addresses(before, after))
    return {key: value for key, value in candidates.items() if any(each in key or each in value for each in changed)}


def _changed_addresses(before: Owners, after: Owners) -> Iterator[bytes]:
    """Yield each address whose `names_in_use` changed, packed and as text: rows contain either form."""
    for address in before.names_in_use.keys() | after.names_in_use.keys():
        if before.names_in_use.get(address) != after.names_in_use.get(address):
            yield from (address, unpack(address).encode())


def _is_subject_to_owners(key: bytes) -> bool:
    if name := rows.record_name(key):
        return name[0] in (gateways.GATEWAY, gateways.PUBLICATION, engine_namespaces.KIND, INSTANCE)
    return rows.is_service(key) or rows.vip_of_claims(key) is not None
