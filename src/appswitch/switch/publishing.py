"""Validates `run --expose … --at`, which publishes ports at gateways, before the program starts."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import closing

from appswitch.model import publication
from appswitch.model.identity import Refusal
from appswitch.model.publication import GatewayPort, Publication
from appswitch.table import gateways
from appswitch.table.records import Records
from appswitch.table.store import Table

_MAX_GATEWAYS, _MAX_NAME_LENGTH = 64, 128


def check_at(values: Iterable[str]) -> tuple[str, ...]:
    """Return the gateway names in the values of --at. Raises Refusal if they are invalid."""
    names = {name.strip() for value in values for name in value.split(",")}
    if len(names) > _MAX_GATEWAYS or not all(
        0 < len(name) <= _MAX_NAME_LENGTH and name.isprintable() for name in names
    ):
        raise Refusal(f"--at takes `{publication.ALL}`, or up to {_MAX_GATEWAYS} names that `appswitch members` shows")
    return (publication.ALL,) if publication.ALL in map(str.lower, names) else tuple(sorted(names))


def check_ports(texts: Iterable[str]) -> tuple[GatewayPort, ...]:
    """Parse the values of --expose as gateway ports. Raises Refusal if they are invalid."""
    ports = tuple(dict.fromkeys(map(publication.parse, texts)))
    if not ports:
        raise Refusal("--at says where --expose publishes: add --expose GATEWAYPORT:PORT")
    if len({port.name for port in ports}) < len(ports):
        raise Refusal("--expose takes a port of the gateways twice: give each once")
    return ports


def claim(wanted: list[Publication], local: list[Publication], records: Records, own: str) -> tuple[GatewayPort, ...]:
    """Give the wanted ports stamps that order rival claims, or raise Refusal. `local` are those of this host, `own`."""
    existing = [item for item in gateways.publications(records, own) if item.host != own] + local
    known_gateways = gateways.gateways(records, own)
    return tuple(publication.claim(item, known_gateways, existing) for item in wanted)


def warnings(at: tuple[str, ...], table_path: str) -> list[str]:
    """Return a warning for each gateway in --at that is not up, because its name may be mistyped."""
    if not at:
        return []
    with closing(Table(table_path, readonly=True)) as table:
        up = [gateway.host for gateway in gateways.gateways(table.records, table.own_name()) if gateway.ingress]
    missing = [name for name in at if name not in up and not (up and name == publication.ALL)]
    return [
        f"--at {name}: no such gateway is up (see `appswitch members`); it publishes when it is" for name in missing
    ]
