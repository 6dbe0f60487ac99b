"""Looks up instance addresses (`model.instance_address`) in the service table, for routing and for DNS.

An instance counts only while its program validly claims its name, so conflicts and owners apply as for the name.
"""

from collections.abc import Mapping, Sequence

from appswitch.model import instance_address
from appswitch.model.identity import Claim
from appswitch.model.instance_address import InstanceAddresses, in_family_of
from appswitch.model.states import OPEN
from appswitch.table.store import Table
from appswitch.util.limits.bounded_dict import BoundedDict

#: The number of lists of instances that a process caches.
MAX_CACHED_LISTINGS = 64


def under(table: Table, vip: bytes) -> list[InstanceAddresses]:
    """Return the instances of a virtual IP."""
    return instance_address.claimed(table.instances.at(vip), table.claims(vip))


def at(table: Table, address: bytes) -> list[InstanceAddresses]:
    """Return the instances that an address leads to. They all have the same virtual IP.

    Hosts that did not know of each other may have given the address to different names. It then leads to none of their
    instances, unless the policy's owners reserve one name against all other claimants.
    """
    if not (recorded := table.instance_addresses.at(address)):
        return []
    claims = [claim for vip in {each.vip for each in recorded} for claim in table.claims(vip)]
    instances = [each for each in instance_address.claimed(recorded, claims) if address in each.addresses]
    rivals: list[Claim | InstanceAddresses] = [*table.claims(address), *instances]
    if len({each.vip for each in rivals}) > 1:
        rivals = [each for each in rivals if _may_claim_names_of(table, each, rivals)]
    if len({each.vip for each in rivals}) > 1:
        return []
    return [each for each in instances if each in rivals and each.vip != address]


def _may_claim_names_of(
    table: Table, claimant: Claim | InstanceAddresses, rivals: Sequence[Claim | InstanceAddresses]
) -> bool:
    names = [each.name for each in rivals] + [each.hostname for each in rivals if isinstance(each, InstanceAddresses)]
    return table.policy.owners().name_refusal(table.policy.claimant(claimant.host, claimant.uid), names) is None


def _leads_to(table: Table, address: bytes, vip: bytes) -> bool:
    """Return whether the address of one of a virtual IP's instances is not lost to another name."""
    is_contested = any(each.vip != vip for each in table.instance_addresses.at(address))
    if not is_contested and table.names_of(address) is None:
        return True
    return any(each.vip == vip for each in at(table, address))


def address_of(table: Table, name: str, vip: bytes) -> bytes:
    """Return the address for one of a virtual IP's names. It is the virtual IP itself, except for a hostname."""
    if len(table.names_of(vip) or ()) < 2 and all(each.name == name for each in table.instances.at(vip, limit=1)):
        return vip  # the usual case needs no list of the instances
    address = instance_address.of_hostname(name, under(table, vip), table.claims(vip))
    return in_family_of(vip, address) if address and _leads_to(table, address, vip) else vip


def listing(table: Table, name: str, vip: bytes, service: tuple[int, int] | None = None) -> dict[str, bytes]:
    """Return a DNS name and an address for each program with this name or hostname that serves other programs.

    `service` is a protocol and a port that it must serve. Unhealthy instances are listed, so that they can be monitored
    or form a quorum. The virtual IP is listed for those that have no address of their own.
    """
    claims = table.claims(vip)
    claimants = {(claim.host, claim.uid) for claim in claims if claim.name == name}
    names = instance_address.dns_names(name, under(table, vip), claims)
    by_program = {(each.host, each.program): each for each in names}
    listed = {}
    for row in table.under(vip):
        if row.state not in OPEN or row.own_only or service not in (None, (row.proto, row.port)):
            continue
        if (instance := by_program.get((row.host, row.program))) is None:
            if row.name == name and (row.host, row.uid) in claimants:
                listed[name] = vip
        elif name in (instance.name, instance.hostname):
            dns_name, address = names[instance]
            if dns_name not in listed and _leads_to(table, address, vip):
                listed[dns_name] = in_family_of(vip, address)
    return listed


class ListingCache:
    """Caches the results of `listing` until something changes at the virtual IP or at an instance's address."""

    def __init__(self, table: Table) -> None:
        self._table = table
        #: Each listing is stored with the table's version before it was made, and the addresses that it depends on.
        self._entries = BoundedDict[object, tuple[int, list[bytes], dict[str, bytes]]](MAX_CACHED_LISTINGS)

    def get(self, name: str, vip: bytes, service: tuple[int, int] | None) -> Mapping[str, bytes]:
        table = self._table
        if (cached := self._entries.get((name, vip, service))) is not None:
            version, addresses, listed = cached
            if all(table.generation(address) <= version for address in addresses):
                return listed
        version = table.version()
        own = [address for each in table.instances.at(vip) for address in each.addresses]
        rivals = {each.vip for address in own for each in table.instance_addresses.at(address)}
        listed = listing(table, name, vip, service)
        self._entries[name, vip, service] = version, [vip, *rivals, *own], listed
        return listed


def names_at(table: Table, address: bytes) -> list[str]:
    """Return the DNS names that resolve to a virtual IP or an instance address."""
    for instance in at(table, address):
        if address == instance.hostname_address:
            return [instance.hostname]
        return [instance_address.generated_name(instance.name, address)] if instance.name else []
    names = table.names_of(address) or []
    if len(names) < 2:
        return names
    # Servers such as PostgreSQL check that a client's name leads back to its address, which a hostname does not.
    hostnames = {each.hostname for each in table.instances.at(address)}
    return sorted(names, key=lambda name: name in hostnames)
