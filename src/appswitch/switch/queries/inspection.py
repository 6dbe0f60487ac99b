"""Builds the answer to `appswitch inspect`: `select` finds the target, and `compose` combines its listings' rows."""

from __future__ import annotations

from typing import Any

from appswitch.model import app_tags
from appswitch.model.address import pack, unpack
from appswitch.model.identity import Refusal, check_name
from appswitch.switch import short_names
from appswitch.switch.queries.resolution import known_names, unknown_name_error
from appswitch.switch.registry import ProgramEntry
from appswitch.table.store import Table

Row = dict[str, Any]

#: Only the most recent denials are shown.
_MAX_DENIALS = 20


def select(
    text: str, entries: list[ProgramEntry], services: list[Row], table: Table, own_host: str | None
) -> tuple[list[ProgramEntry], list[Row]]:
    """Return the local programs and the cluster's services that `text` refers to. Raises SwitchError if there are none.

    `text` is a name, virtual IP, program id, pid or instance number. `own_host` is this host's name in its cluster.
    """
    if text.isascii() and text.isdecimal():
        number = int(text)
        for entry in entries:
            if number in (entry.number, entry.pid):
                return [entry], [row for row in services if row["host"] == own_host and row["program"] == entry.number]
        rows = [row for row in services if row["instance"] == number]
        programs = {row["program"] for row in rows if row["host"] == own_host}
        if rows:
            return [entry for entry in entries if entry.number in programs], rows
    vip = name = None
    application, part = app_tags.split(text.lower())  # in `shop/api`, the program `api` is a part of `shop`
    try:
        vip = pack(text)
    except ValueError:
        try:
            name = check_name(application)
        except Refusal:
            name = text
        name = short_names.full_name(table, name)
        vip = table.vip_of(name)
    matching = [entry for entry in entries if entry.identity.vip == vip and name in (None, entry.identity.name)]
    vip_text = unpack(vip) if vip is not None else None
    rows = [row for row in services if row["vip"] == vip_text and name in (None, row["name"])]
    if part is not None:
        matching = [entry for entry in matching if entry.identity.part == part]
        rows = [row for row in rows if row["part"] == part]
    if not matching and not rows:
        labels = {entry.identity.label for entry in entries if entry.identity.part}
        labels |= {app_tags.row_label(row) for row in services if row["part"]}
        raise unknown_name_error(text, known_names(table, entries) | labels)
    return matching, rows


def compose(
    entries: list[ProgramEntry], programs: list[Row], services: list[Row], connections: list[Row], denials: list[Row]
) -> Row:
    """Return the document for the selected programs and services, with their connections and denials."""
    first: Row = programs[0] if programs else services[0]
    numbers = {entry.number for entry in entries}
    name, vip = first["name"], first["vip"]
    parts = {row["part"] for row in [*programs, *services]}
    labels = _denial_labels(name, services) | {app_tags.row_label(row) for row in [*programs, *services] if row["part"]}
    owners = sorted({row["uid"] for row in [*programs, *services]})
    return {
        "name": name,
        "part": first["part"] if len(parts) == 1 else None,
        "vip": vip,
        "owners": owners,
        "tags": sorted({tag for row in [*programs, *services] for tag in row["tags"]}),
        "engine_tags": sorted({tag for row in [*programs, *services] for tag in row["engine_tags"]}),
        "programs": [row | {"options": _options(entry)} for row, entry in zip(programs, entries, strict=True)],
        "services": services,
        "connections": [row for row in connections if row["program"] in numbers],
        "denials": [row for row in denials if row["program"] in numbers or row["service"] in labels][-_MAX_DENIALS:],
    }


def _options(entry: ProgramEntry) -> Row:
    """Return the program's options in the form in which they were given to `run`."""
    options = entry.options
    return {
        "transport": options.transport,
        "balance": options.balance,
        "egress": options.egress,
        "wait_for": [f"{name}:{port}" if port else name for name, port, _ in options.wait_for],
        "wait_timeout": options.wait_timeout,
        "expose": [f"{endpoint}:{endpoint.port}" for exposure in options.expose for endpoint in exposure.places()],
        "open": [f"{host_port}:{port}" for host_port, port in options.open],
        "link": [f"{alias}={name}" for alias, name in options.link.items()],
    }


def _denial_labels(name: str | None, services: list[Row]) -> set[str]:
    """Return the names under which these services appear in denials."""
    unnamed = {
        f"[{row['vip']}]:{row['port']}" if ":" in row["vip"] else f"{row['vip']}:{row['port']}" for row in services
    }
    return {name} if name else unnamed
