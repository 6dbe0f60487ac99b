"""Decides whether a program's allow list permits an outside address, given the names that it has resolved to it."""

import shlex
from collections.abc import Sequence
from functools import lru_cache
from typing import NamedTuple

from appswitch.model.address import pack, show, unpack
from appswitch.model.containers import engine_dns
from appswitch.model.containers.container import Container
from appswitch.model.domains import may_stand_for
from appswitch.model.options.allow_list import AllowList, NameMatch, parse_entry
from appswitch.model.routing.egress import OUTSIDE
from appswitch.model.routing.results import Deny

NOT_LISTED = "not in the allow list"
_ADVICE = ": add --egress-allow "


class Restriction(NamedTuple):
    """A program's allow list. With `audit`, what it does not allow is only recorded."""

    allowed: AllowList
    audit: bool = False


#: Programs that start with the same list, as the parts of an application do, share one matcher.
@lru_cache(maxsize=4)
def restriction(egress_allow: str, egress_audit: bool) -> Restriction | None:
    """Return the restriction for a program's stored options, or None if it has no list."""
    return Restriction(AllowList(egress_allow, guards_dns=True), egress_audit) if egress_allow else None


def match(allowed: AllowList, name: str, container: Container | None, port: int | None = None) -> NameMatch:
    """Return how a list matches a name that a program has resolved. `container` is the program's, if any.

    Below an engine's domain, the entry may be the short name that the container has asked for. A wildcard counts as
    exact there, because the engine chooses those addresses.
    """
    found = allowed.match_name(name, port)
    if short_names := engine_dns.short_names(container, name):
        is_listed = found or any(allowed.match_name(each, port) is NameMatch.EXACT for each in short_names)
        return NameMatch.EXACT if is_listed else NameMatch.NONE
    return found


def check(
    allowed: AllowList, address: bytes, port: int, names: Sequence[str], container: Container | None = None
) -> str | Deny:
    """Return the name that allows a destination, "" if its address is listed, or else the denial.

    `names` has the most recently used first. The port of a ping is 0.
    """
    if allowed.has_address(address, port):
        return ""
    from_hosts = engine_dns.hosts_names(container, address)
    if granting := next((each for each in from_hosts if allowed.match_name(each, port)), None):
        return granting
    name = next(iter((*names, *from_hosts)), "")
    reason = NOT_LISTED
    entry = entry_for("", address, port)
    if name and not may_stand_for(address, exact=True):
        reason += ", and no name grants a local or reserved address"
    elif name:
        required = NameMatch.WILDCARD if may_stand_for(address, exact=False) else NameMatch.EXACT
        if granting := next((each for each in names if match(allowed, each, container, port) >= required), None):
            return granting
        entry = entry_for(name, address, port)
        if allowed.match_name(name, port):
            reason += ", and a wildcard does not grant a private address"
    return Deny(denial_rule(entry, reason), OUTSIDE, outside=True, name=name)


def entry_for(name: str, address: bytes, port: int) -> str:
    """Return the entry for a destination: its name or else its address, with its port unless that is a ping's."""
    if name:
        return f"{name}:{port}" if port else name
    return show(address, port) if port else unpack(address)


def denial_rule(entry: str, reason: str = NOT_LISTED) -> str:
    """Return the text of a denial that this entry would prevent."""
    return f"{reason}{_ADVICE}{entry}"


def advised_entry(rule: str) -> str | None:
    """Return the entry in a result of `denial_rule`, or None for any other text."""
    return (rule.startswith(NOT_LISTED) and rule.partition(_ADVICE)[2]) or None


def has_entry(allowed: AllowList, advised: str) -> bool:
    """Return whether a list has followed the advice of a denial since. That names one port at most."""
    try:
        entry = parse_entry(advised)
    except ValueError:
        return False
    port = next((first for first, _last in entry.ports), None)
    if entry.is_network:
        return allowed.has_address(pack(entry.target), port)
    return allowed.match_name(entry.target, port) is NameMatch.EXACT


def allow_command(reference: str, entry: str) -> str:
    """Return the shell command that adds an entry to a running program's list. A name may look like an option."""
    return shlex.join(["appswitch", "allow", *["--"] * entry.startswith("-"), reference, entry])
