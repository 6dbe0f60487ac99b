"""`run --expose … --at`: what a program asks of gateways, checked before it starts."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import closing

from appswitch.model import publication
from appswitch.model.identity import Refusal
from appswitch.model.publication import Port, Publication
from appswitch.table import gateways
from appswitch.table.records import Records
from appswitch.table.store import Table

_GATEWAYS_MOST, _NAME_MOST = 64, 128


def check_at(words: Iterable[str]) -> tuple[str, ...]:
    """The gateways that --at names. Refusal."""
    names = {name.strip() for word in words for name in word.split(",")}
    if len(names) > _GATEWAYS_MOST or not all(0 < len(name) <= _NAME_MOST and name.isprintable() for name in names):
        raise Refusal(f"--at takes `{publication.ALL}`, or up to {_GATEWAYS_MOST} names that `appswitch members` shows")
    return (publication.ALL,) if publication.ALL in map(str.lower, names) else tuple(sorted(names))


def check_ports(texts: Iterable[str]) -> tuple[Port, ...]:
    """Those of --expose. Refusal."""
    ports = tuple(dict.fromkeys(map(publication.parse, texts)))
    if not ports:
        raise Refusal("--at says where --expose publishes: add --expose GATEWAYPORT:PORT")
    if len({port.name for port in ports}) < len(ports):
        raise Refusal("--expose takes a port of the gateways twice: give each once")
    return ports


def claim(wanted: list[Publication], local: list[Publication], records: Records, own: str) -> tuple[Port, ...]:
    """Return the wanted ports with their stamps. `local`: those of this host, `own`. Raises Refusal on a conflict."""
    known = [each for each in gateways.publications(records, own) if each.host != own] + local
    there = gateways.gateways(records, own)
    return tuple(publication.claim(each, there, known) for each in wanted)


def warnings(at: tuple[str, ...], table_path: str) -> list[str]:
    """Of gateways that --at names and that are not up: a name may be mistyped."""
    if not at:
        return []
    with closing(Table(table_path, readonly=True)) as table:
        up = [gateway.host for gateway in gateways.gateways(table.records, table.own_name()) if gateway.ingress]
    missing = [name for name in at if name not in up and not (up and name == publication.ALL)]
    return [
        f"--at {name}: no such gateway is up (see `appswitch members`); it publishes when it is" for name in missing
    ]
