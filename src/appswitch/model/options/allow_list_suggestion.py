"""Writes the allow list that covers what one program has used, for `appswitch policy suggest --allow-list`.

Its inputs are rows of `appswitch flows` and `appswitch denials`, and the names by which clients found addresses.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any

from appswitch.model import domains
from appswitch.model.address import is_any, is_loopback, pack
from appswitch.model.apps import app_tags
from appswitch.model.options import allow_list
from appswitch.model.options.allow_list import AllowEntry
from appswitch.model.options.proxy_warnings import IS_PROXY
from appswitch.model.routing.granting import NOT_LISTED
from appswitch.model.telemetry.flow import OUTBOUND

Row = Mapping[str, Any]
#: The names by which each client has found each address.
Lookups = Mapping[tuple[str, str], Sequence[str]]
_AUDITED = f"audit: {NOT_LISTED}"


def is_outbound(flow: Row) -> bool:
    """Return whether a flow was let through to the outside, even if nothing answered there."""
    if flow["transport"] not in OUTBOUND or flow["service"]:
        return False
    address = pack(flow["destination"])
    return not (is_loopback(address) or is_any(address))  # these need --host-port instead


def is_about_list(denial: Row) -> bool:
    return bool(denial["rule"].startswith((NOT_LISTED, _AUDITED)))


def is_audited(denial: Row) -> bool:
    return bool(denial["rule"].startswith(_AUDITED))


def proxy_warnings(denials: Sequence[Row]) -> list[str]:
    """Return a warning for each proxy that the program has used, or has tried to."""
    proxies = {row["dns_name"] or row["destination"]: row["rule"] for row in denials if IS_PROXY in row["rule"]}
    return [f"do not allow {host}: {rule[rule.index(IS_PROXY) :]}" for host, rule in proxies.items()]


def reference(row: Row) -> str:
    """Return what selects the program of a row: its name, or else its ID, because its address does not last."""
    with suppress(ValueError):
        pack(row["client"])
        return str(row["program"])
    return str(row["client"])


def selects(wanted: str, row: Row) -> bool:
    return wanted in (str(row["program"]), *app_tags.aliases(row["client"]))


def suggest(flows: Sequence[Row], denials: Sequence[Row], lookups: Lookups) -> tuple[list[str], list[str]]:
    """Return the entries for what was let through, and those for what a list has denied."""
    audited = [row for row in denials if is_audited(row)]
    named = {(row["client"], row["destination"]): row["dns_name"] for row in audited}
    used = [entry for row in (*flows, *audited) if row["port"] for entry in _entries(row, lookups, named)]
    # A name cannot allow a connect that came before its lookup, so that one needs the address as well.
    used += [entry for row in audited if row["port"] and not row["dns_name"] for entry in _entries(row, {}, {})]
    with_ports = {entry.target for entry in used}
    portless = [entry for row in audited if not row["port"] for entry in _without_port(row)]
    used += [entry for entry in portless if entry.target not in with_ports]
    blocked = [row for row in denials if not is_audited(row)]
    denied = [entry for row in blocked for entry in (_entries(row, {}, {}) if row["port"] else _without_port(row))]
    allowed = dict.fromkeys(_texts(used))
    return list(allowed), [text for text in _texts(denied) if text not in allowed]


def _entries(row: Row, lookups: Lookups, named: Mapping[tuple[str, str], str | None]) -> Iterator[AllowEntry]:
    """Yield an entry for each name of a connection's address, or for the address if no name can allow it."""
    key, ports = (row["client"], row["destination"]), ((row["port"], row["port"]),)
    names = {name for name in (*lookups.get(key, ()), named.get(key), row["dns_name"]) if name}
    names = set(filter(domains.is_name, names))
    if not names or not domains.may_stand_for(pack(row["destination"]), exact=True):
        names.add(row["destination"])
    for target in names:
        with suppress(ValueError):
            yield allow_list.parse_entry(target)._replace(ports=ports)


def _without_port(row: Row) -> Iterator[AllowEntry]:
    """Yield the entry for a lookup or a ping. A program chooses the name, so it must not become a wildcard or range."""
    with suppress(ValueError):
        if domains.is_name(row["destination"]):
            yield allow_list.parse_entry(row["destination"])
        elif row["dns_name"] != row["destination"] and pack(row["destination"]):  # a ping, which has an address
            yield from (entry._replace(ports=()) for entry in _entries(row, {}, {}))


def _texts(entries: Sequence[AllowEntry]) -> list[str]:
    """Merge the entries, and sort them so that the names of one domain are together, before the addresses."""

    def order(entry: AllowEntry) -> tuple[bytes, list[str]]:
        return (pack(entry.target), []) if entry.is_network else (b"", entry.target.split(".")[::-1])

    return [str(entry) for entry in sorted(allow_list.merge(entries), key=order)]
