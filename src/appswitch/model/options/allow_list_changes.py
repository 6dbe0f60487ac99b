"""Computes a changed allow list for `appswitch allow`. All lists are results of `allow_list.normalize`."""

from collections.abc import Iterator

from appswitch.model.address import pack
from appswitch.model.options import allow_list
from appswitch.model.options.allow_list import AllowEntry, AllowList, PortSpans

_ALL_PORTS: PortSpans = ((1, 65535),)


def added(current: str, entries: str) -> str:
    """Return the list with these entries. Raises ValueError, as `normalize` does, if it exceeds a limit."""
    return allow_list.format_list(allow_list.merge([*_parse(current), *_parse(entries)]))


def removed(current: str, entries: str) -> str:
    """Return the list without these targets, or without their ports if they have any. Raises as `added` does."""
    unwanted = dict(_parse(entries))
    remaining = []
    for entry in _parse(current):
        if entry.target not in unwanted:
            remaining.append(entry)
        elif ports := _without(entry.ports or _ALL_PORTS, unwanted[entry.target] or _ALL_PORTS):
            remaining.append(AllowEntry(entry.target, ports))
    return allow_list.format_list(remaining)


def still_allowed(current: str, entries: str) -> list[str]:
    """Return the entries that the list allows at some of their ports, such as by a wildcard or a wider range."""
    matcher = AllowList(current, guards_dns=True)
    # If two ranges of ports overlap, one of them contains the other's first port.
    listed_ports = {first for entry in _parse(current) for first, _ in entry.ports}

    def is_allowed(target: AllowEntry, port: int | None) -> bool:
        if target.is_network:
            return matcher.has_address(pack(target.target.partition("/")[0]), port)
        return bool(matcher.match_name(target.target.removesuffix("."), port))

    def ports_to_try(spans: PortSpans) -> Iterator[int | None]:
        if not spans:
            yield None
        for first, last in spans:
            yield first
            yield last
            yield from (port for port in (listed_ports if first < last else ()) if first < port <= last)

    return [str(each) for each in _parse(entries) if any(is_allowed(each, port) for port in ports_to_try(each.ports))]


def _parse(text: str) -> list[AllowEntry]:
    return [allow_list.parse_entry(word) for word in allow_list.entries_of(text)]


def _without(spans: PortSpans, unwanted: PortSpans) -> PortSpans:
    for low, high in unwanted:
        below = [(first, min(last, low - 1)) for first, last in spans if first < low]
        above = [(max(first, high + 1), last) for first, last in spans if last > high]
        spans = (*below, *above)
    return spans
