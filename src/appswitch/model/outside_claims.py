"""Decides whether an ordinary user's claim to a virtual IP hides a real server, and words the warning.

A virtual IP takes precedence over the outside, for the programs of all users, unless its claim is private
(`private_claims.py`). One in the virtual range never is, although the host may have a network there. Root's switch
reports such a claim unless an [[owner]] entry has decided who may have the address. Every switch reports a hold
(`model.holds`) that hides a real server, no matter which user has left it.
"""

from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from ipaddress import IPv4Network, IPv6Network, ip_address
from typing import NamedTuple

from appswitch.model.address import is_link_local, unpack
from appswitch.model.holds import Hold
from appswitch.model.identity import Claim
from appswitch.model.policy.owners import Owners

_LINK_LOCAL_PREFIX_LENGTH = 16


class OutsideFacts(NamedTuple):
    """What the host knows of real addresses."""

    resolvers: Collection[bytes]
    #: The values of `up --outside-address`.
    declared: Sequence[IPv4Network]
    #: Returns the network of the host's route to an address, unless that is a default route.
    routed_network: Callable[[str], IPv4Network | IPv6Network | None]


def warning(claim: Claim, owners: Owners, outside: OutsideFacts, virtual_range: IPv4Network) -> str | None:
    """Return a warning if an ordinary user's claim hides a real address that has no owner."""
    if claim.uid == 0 or claim.private or owners.covers_address(claim.vip):
        return None
    if (hidden := _describe_hidden(claim, outside, virtual_range)) is None:
        return None
    where = f" on host {claim.host}" if claim.host else ""
    return (
        f"a program of user {claim.uid}{where} has the address {unpack(claim.vip)}, which is {hidden}, so it gets what "
        "all users' programs send there: give it another --ip, or give the address an [[owner]] in the policy"
    )


def hold_warning(hold: Hold, outside: OutsideFacts, virtual_range: IPv4Network) -> str | None:
    """Return a warning if a hold keeps connections from a real address. Unlike a program, a hold is in no `ps`."""
    claim = hold.claim
    if hold.address != claim.vip:  # the switch has assigned it
        claim = replace(claim, vip=hold.address, derived=True)
    if hold.yields_to_real_server or (hidden := _describe_hidden(claim, outside, virtual_range)) is None:
        return None
    address = unpack(hold.address)
    where = f" on host {claim.host}" if claim.host else ""
    return (
        f"an ended program of user {claim.uid}{where} keeps the address {address} reserved, which is {hidden}, so "
        f"connections to it are refused: if a real server has it, run `appswitch reservations release {address}`"
    )


def _describe_hidden(claim: Claim, outside: OutsideFacts, virtual_range: IPv4Network) -> str | None:
    if claim.vip in outside.resolvers:
        return "that of a resolver of this host"
    address = unpack(claim.vip)
    declared = [network for network in outside.declared if ip_address(address) in network]
    for network in [outside.routed_network(address), *declared]:
        if network is not None and not _is_unavoidable(claim, network.prefixlen, virtual_range):
            return f"in this host's network {network}"
    return None


def _is_unavoidable(claim: Claim, prefix_length: int, virtual_range: IPv4Network) -> bool:
    """Return whether the switch has assigned the address, from a range that lies wholly in the host's network.

    Every program would get a warning then. `up` reports such an overlap with the names' range once.
    """
    if claim.derived:
        return prefix_length <= virtual_range.prefixlen
    return claim.name is None and is_link_local(claim.vip) and prefix_length <= _LINK_LOCAL_PREFIX_LENGTH
