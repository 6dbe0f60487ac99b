"""Assigns the addresses that lead to single programs of a name, and decides what the names of those addresses are.

Each named program has an *instance address* in the range of the virtual IPs, and a hostname of its own has another,
which all programs with that hostname share. They are only destinations: servers still see the virtual IP, and a
program's connections still come from it. Both are hashes, so a program that restarts usually gets them again.

The addresses of single instances come from the range of the virtual IPs, and can fill at most half of it. One name can
have about 2,000 of them on one host. For any further instance, DNS gives the service's virtual IP, which leads to any
instance.
"""

import re
from collections import Counter
from collections.abc import Callable, Collection, Iterable
from ipaddress import IPv4Network
from typing import NamedTuple

from appswitch.model.address import MAPPED, is_any, is_loopback, is_multicast, is_v4, unpack
from appswitch.model.identity import ULA, Claim, Refusal, check_name
from appswitch.model.virtual_ip import derived_vip

#: The DNS label before a name that lists its instances, as in `instances.web`.
LIST_LABEL = "instances"
_LIST_NAME = re.compile(rf"(?:(?:_[^.]+\.)?_(?:tcp|udp)\.|\d+-\d+-\d+-\d+\.)?{LIST_LABEL}\.(.+)")
#: The number of hashes that are tried for one address. It limits the instances of a name on one host that get one.
MAX_ATTEMPTS = 4096


class InstanceAddresses(NamedTuple):
    """The addresses of one program. `host` is "" for this one. Without a hostname, the last two fields are empty."""

    host: str
    program: int
    name: str | None
    vip: bytes
    uid: int
    address: bytes
    hostname: str = ""
    hostname_address: bytes = b""

    @property
    def addresses(self) -> tuple[bytes, ...]:
        return (self.address, self.hostname_address) if self.hostname else (self.address,)

    def value(self) -> list[object]:
        """Return the value of the record that other hosts get."""
        return list(self[1:])

    @classmethod
    def from_record(cls, host: str, value: object) -> InstanceAddresses | None:
        """Parse the result of `value`. Return None if it is malformed."""
        match value:
            case [int(), str() | None, bytes(), int(), bytes(), str(), bytes(), *_] if isinstance(value, list):
                parsed = cls(host, *value[:7])
                has_valid_addresses = len(parsed.vip) == 16 and all(map(_is_unicast_v4, parsed.addresses))
                if has_valid_addresses and (not parsed.hostname or _is_name(parsed.hostname)):
                    return parsed
        return None


def _is_unicast_v4(address: bytes) -> bool:
    if len(address) != 16 or not is_v4(address):
        return False
    return not (is_any(address) or is_loopback(address) or is_multicast(address))


def _is_name(text: str) -> bool:
    try:
        return check_name(text) == text
    except Refusal:
        return False


def for_program(name: str, host: str, network: IPv4Network, is_free: Callable[[bytes], bool]) -> bytes:
    """Return an address for a program, or b"". It is odd, so that instances leave half of the range to names."""
    return for_hostname(f"{name}@{host}", network, lambda address: address[-1] % 2 == 1 and is_free(address))


def for_hostname(hostname: str, network: IPv4Network, is_free: Callable[[bytes], bool]) -> bytes:
    """Return the first free hash of a hostname in the range, or b"" if there is none."""
    candidates = (derived_vip(hostname, network, attempt) for attempt in range(MAX_ATTEMPTS))
    return next(filter(is_free, candidates), b"")


def in_family_of(vip: bytes, address: bytes) -> bytes:
    """Return an instance address as clients get it: in its IPv6 form if the virtual IP is an IPv6 address."""
    return address if is_v4(vip) else ULA + address[len(MAPPED) :]


def claimed(instances: Iterable[InstanceAddresses], claims: Iterable[Claim]) -> list[InstanceAddresses]:
    """Return the instances that hold their name, each without its hostname unless it holds that too."""
    names = {(claim.host, claim.vip, claim.uid, claim.name) for claim in claims}
    valid = []
    for instance in instances:
        claimant = instance.host, instance.vip, instance.uid
        if (*claimant, instance.name) not in names:
            continue
        has_hostname = (*claimant, instance.hostname) in names
        valid.append(instance if has_hostname else instance._replace(hostname="", hostname_address=b""))
    return valid


def of_hostname(hostname: str, instances: Collection[InstanceAddresses], claims: Iterable[Claim]) -> bytes | None:
    """Return the address of a hostname, given the instances and claims of its virtual IP.

    Return None if it must resolve to the virtual IP, because no other address leads to all programs that have it. That
    is so if it is also a program's name, or if one of them has no such address.
    """
    holders = [instance for instance in instances if instance.hostname == hostname]
    if not holders or any(instance.name == hostname for instance in instances):
        return None
    if {claim.host for claim in claims if claim.name == hostname} - {instance.host for instance in holders}:
        return None
    addresses = {instance.hostname_address for instance in holders}
    return addresses.pop() if len(addresses) == 1 else None


def dns_names(
    name: str, instances: Collection[InstanceAddresses], claims: Collection[Claim]
) -> dict[InstanceAddresses, tuple[str, bytes]]:
    """Return a DNS name and an address that lead to each instance alone: its hostname, or else a name below `name`."""
    names = Counter(each for instance in instances for each in (instance.name, instance.hostname))
    claimants = Counter(claim.name for claim in claims)
    result = {}
    for instance in instances:
        if names[instance.hostname] == claimants[instance.hostname] == 1:
            result[instance] = instance.hostname, instance.hostname_address
        else:
            result[instance] = generated_name(name, instance.address), instance.address
    return result


def generated_name(name: str, address: bytes) -> str:
    """Return a name such as `100-70-1-2.instances.web`."""
    return f"{unpack(address).replace('.', '-')}.{LIST_LABEL}.{name}"


def listed_name(name: str) -> str | None:
    """Return `web` for `instances.web` and for the SRV and instance names below that, and None for any other name."""
    match = _LIST_NAME.fullmatch(name)
    return match[1] if match else None
