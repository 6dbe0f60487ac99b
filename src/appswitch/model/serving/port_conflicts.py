"""Decides when two programs of one virtual IP cannot both have a port (`--exclusive-ports`)."""

from typing import NamedTuple

from appswitch.model.address import ANY, is_any, is_v4
from appswitch.model.apps import app_tags
from appswitch.model.identity import Identity
from appswitch.model.service import TCP, Service


class Claimant(NamedTuple):
    """Whether a program has exclusive ports, and its part of an application, or ""."""

    is_exclusive: bool
    part: str

    def excludes(self, other: Claimant) -> bool:
        """Return whether the two programs' sockets can conflict. Instances of one part always share."""
        is_same_part = self.part == other.part and self.part not in ("", app_tags.COMMAND_PART)
        return (self.is_exclusive or other.is_exclusive) and not is_same_part


class PortBinding(NamedTuple):
    """What bind(2) and listen(2) compare of two sockets. `is_dual` is true for IPv6 without IPV6_V6ONLY."""

    port: int
    protocol: int
    address: bytes
    is_dual: bool
    reuses_address: bool
    reuses_port: bool
    is_listening: bool


def conflicts(new: PortBinding, existing: PortBinding) -> bool:
    """Return whether Linux would refuse `new` with EADDRINUSE because of `existing`."""
    if (new.protocol, new.port) != (existing.protocol, existing.port) or not (
        _covers(new, existing) or _covers(existing, new)
    ):
        return False
    if new.reuses_port and existing.reuses_port:
        return False
    return not (new.reuses_address and existing.reuses_address and not existing.is_listening)


def conflicts_across_hosts(identity: Identity, new: PortBinding, row: Service) -> bool:
    """Return whether a row is a different part's on another host, and keeps the program from binding.

    A row has no socket options. It is taken to allow sharing wherever the new socket asks for that, as SO_REUSEPORT
    does, unless either part has `exclusive-ports = "cluster"`.
    """
    part = app_tags.part_of(identity.name, identity.tags)
    if not row.remote or row.name != identity.name or part is None or row.part is None:
        return False
    own_tags, other_tags = dict(identity.tags), dict(row.tags)
    claimant = Claimant(app_tags.SHARES_PORTS not in own_tags, part)
    holder = Claimant(app_tags.SHARES_PORTS not in other_tags, row.part)
    may_share = app_tags.EXCLUSIVE_IN_CLUSTER not in own_tags | other_tags
    existing = PortBinding(
        port=row.port,
        protocol=row.proto,
        address=row.bound,
        is_dual=row.dual,
        reuses_address=may_share,
        reuses_port=may_share,
        is_listening=row.proto == TCP,
    )
    return claimant.excludes(holder) and conflicts(new, existing)


def _covers(one: PortBinding, other: PortBinding) -> bool:
    if is_v4(one.address) == is_v4(other.address):
        return one.address == other.address or is_any(one.address)
    return one.address == ANY and one.is_dual
