"""`run --expose … --at`: what a program asks of gateways, checked before it starts."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import closing
from typing import TYPE_CHECKING

from appswitch.model import publication
from appswitch.model.identity import Refusal
from appswitch.model.publication import Port, Publication
from appswitch.table import gateways
from appswitch.table.store import Table

if TYPE_CHECKING:
    from appswitch.switch.registry import Entry, Hosts

_GATEWAYS_MOST, _NAME_MOST = 64, 128


def check_at(words: list[str]) -> tuple[str, ...]:
    """The gateways that --at names. Refusal."""
    names = {name.strip() for word in words for name in word.split(",")}
    if len(names) > _GATEWAYS_MOST or not all(0 < len(name) <= _NAME_MOST and name.isprintable() for name in names):
        raise Refusal(f"--at takes `{publication.ALL}`, or up to {_GATEWAYS_MOST} names that `appswitch members` shows")
    return (publication.ALL,) if publication.ALL in map(str.lower, names) else tuple(sorted(names))


def check_ports(texts: list[str]) -> tuple[Port, ...]:
    """Those of --expose. Refusal."""
    ports = tuple(dict.fromkeys(map(publication.parse, texts)))
    if not ports:
        raise Refusal("--at says where --expose publishes: add --expose GATEWAYPORT:PORT")
    if len({port.name for port in ports}) < len(ports):
        raise Refusal("--expose takes a port of the gateways twice: give each once")
    return ports


def claim(entry: Entry, others: Iterable[Entry], hosts: Hosts | None) -> tuple[Port, ...]:
    """The entry's ports with their stamps. `others`: this host's programs. Refusal."""
    if hosts is None:
        raise Refusal("--at needs a cluster, and this switch is in none: join one, or leave --at out")
    own = hosts.own_name()
    known = [each for each in gateways.publications(hosts.records, own) if each.host != own]
    known += [each for other in others for each in _publications(other, own)]
    there = gateways.gateways(hosts.records, own)
    return tuple(publication.claim(wanted, there, known) for wanted in _publications(entry, own))


def warnings(entry: Entry, table_path: str) -> list[str]:
    """Of gateways that it names and that are not up: a name may be mistyped."""
    if not entry.options.at:
        return []
    with closing(Table(table_path, readonly=True)) as table:
        up = [gateway.host for gateway in gateways.gateways(table.records, table.own_name()) if gateway.ingress]
    missing = [name for name in entry.options.at if name not in up and not (up and name == publication.ALL)]
    return [
        f"--at {name}: no such gateway is up (see `appswitch members`); it publishes when it is" for name in missing
    ]


def _publications(entry: Entry, host: str) -> list[Publication]:
    who, options = entry.identity, entry.options
    return [Publication(host, entry.number, who.name, who.vip, who.uid, options.at, port) for port in options.publish]
