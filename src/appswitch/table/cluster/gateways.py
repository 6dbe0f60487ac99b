"""Stores gateways and their published ports as replicated records (`records.py`).

Malformed records are ignored. Extra items at the end of a list are ignored too, so that later versions can add fields.
"""

from collections.abc import Iterator
from ipaddress import ip_address
from typing import Any

from appswitch.model.address import pack
from appswitch.model.cluster.gateway import Gateway
from appswitch.model.options.publication import GatewayPort, Publication
from appswitch.model.service import PROTOCOLS, PeerEndpoint, Service
from appswitch.table.cluster.records import Records

GATEWAY, PUBLICATION = "gateway", "publication"
#: A kind for `table.changes`: a program has moved to another egress gateway.
FAILOVER = "failover"
#: The position of the TCP and UDP endpoints in a gateway's record.
_ENDPOINTS = slice(4, 6)


def put_gateway(records: Records, gateway: Gateway) -> None:
    records.put(GATEWAY, "", gateway[1:])  # all fields but the host, which is the record's author


def put_publications(records: Records, number: int, program: dict[str, Any] | None) -> None:
    """Write the publications of a local program, given its record in the table. None deletes them."""
    options = program.get("options", {}) if program else {}
    if program and options.get("publish"):
        value = [program["name"], pack(program["vip"]), program["uid"], options.get("at", []), options["publish"]]
        records.put(PUBLICATION, str(number), value)
    elif records.get(PUBLICATION, str(number)) is not None:
        records.put(PUBLICATION, str(number), None)


def gateways(records: Records, own_host: str) -> list[Gateway]:
    """Return the gateways of all hosts. `own_host` is this host's member name."""
    result = []
    for host, _, value in records.of_kind(GATEWAY):
        try:
            ingress, publishers, addresses, problems, connections, datagrams = value[:6]
            result.append(
                Gateway(
                    host or own_host,
                    ingress is True,
                    [(int(uid), str(pattern)) for uid, pattern in publishers],
                    [str(ip_address(address)) for address in addresses],
                    {str(port): str(problem) for port, problem in dict(problems).items()},
                    _parse_endpoint(connections),
                    _parse_endpoint(datagrams),
                )
            )
        except TypeError, ValueError, LookupError, OverflowError:
            continue
    return result


def real_addresses(value: Any) -> list[str]:
    """Return the addresses to which a gateway's record directs other hosts."""
    try:
        return [endpoint.address[0] for item in value[_ENDPOINTS] if (endpoint := _parse_endpoint(item))]
    except TypeError, ValueError, LookupError:
        return []


def _parse_endpoint(value: Any) -> PeerEndpoint | None:
    match value:
        case [[str(address), int(port)], bytes(incarnation)] if _is_port(port) and len(incarnation) == 8:
            return PeerEndpoint((str(ip_address(address)), port), incarnation)
    return None


def publications(records: Records, own_host: str) -> Iterator[Publication]:
    for host, key, value in records.of_kind(PUBLICATION):
        if key.isdecimal():
            yield from _parse_publications(host or own_host, int(key), value)


def publications_of(records: Records, row: Service, own_host: str) -> list[Publication]:
    """Return the publications of the program that has this listener."""
    value = records.get(PUBLICATION, str(row.program), row.host)
    return list(_parse_publications(row.host or own_host, row.program, value))


def _parse_publications(host: str, program: int, value: Any) -> Iterator[Publication]:
    match value:
        case [str() | None as name, bytes(vip), int(uid), list(at), list(ports), *_] if len(vip) == 16:
            for port in filter(None, map(_parse_port, ports)):
                yield Publication(host, program, name, vip, uid, tuple(map(str, at)), port)


def _parse_port(value: Any) -> GatewayPort | None:
    match value:
        case [int(outer), int(inner), int(proto), int(stamp), *_]:
            if _is_port(outer) and _is_port(inner) and proto in PROTOCOLS and 0 <= stamp < 1 << 62:
                return GatewayPort(outer, inner, proto, stamp)
    return None


def _is_port(number: int) -> bool:
    return 0 < number < 1 << 16
