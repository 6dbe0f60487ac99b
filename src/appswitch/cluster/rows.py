"""Encodes what a host replicates to the others as the keys and values of replica.py, and validates what they send.

    s + virtual IP, protocol, port, instance    a service: the fields of its row that other hosts need
    c + virtual IP                              the programs' claims to it: [[name, uid, derived, open, stamp], ...]
    i                                           the host: {"programs": count, "relay": [address, port, incarnation]}
    k                                           the host's copy of the cluster's keys (ring.py)
    w                                           [a key's name, the packets that it has encrypted] (key_usage.py)
    r + kind, "/", key                          a record: any other small replicated value (table/cluster/records.py)

An *incarnation* or *epoch* is a random id of one run of the UDP relay, or of a listener's host port. Later versions may
append to lists, so anything after the known fields is ignored.
"""

import ipaddress
import math
import struct
from collections.abc import Iterable
from typing import Any

import msgpack

from appswitch.cluster.ring import Ring
from appswitch.cluster.wire import pack
from appswitch.model.identity import MAX_TAGS_SIZE, Claim, Tags
from appswitch.model.routing.balance import METHODS, ROUND_ROBIN
from appswitch.model.service import PeerEndpoint, Service
from appswitch.model.states import UP
from appswitch.table.cluster import records
from appswitch.util.previous_release import APPENDED_STATES

_KEY = struct.Struct("!16sBHQ")
_SERVICE, _CLAIMS, INFO, RING, KEY_USAGE = b"s", b"c", b"i", b"k", b"w"
_RECORD = b"r"
_MAX_NAME, _MAX_TEXT = 255, 64
_U32, _U63 = 1 << 32, 1 << 63
#: The maximum number of claims to one virtual IP on one host.
_MAX_CLAIMS = 4096


class MalformedRow(ValueError):
    """A row from another host is invalid."""


def is_published(row: Service) -> bool:
    """Return whether other hosts can use a local service: it has a host port (`real`), and is not private."""
    return bool(row.epoch and row.real[0]) and not row.alone  # `epoch` is a random id, set when that port opens


def service_key(row: Service) -> bytes:
    return _SERVICE + _KEY.pack(row.vip, row.proto, row.port, row.instance)


def key_from_table(key: bytes) -> bytes:
    """Convert a service's key in the table to its key here, which omits the host's id (bytes 19 to 26)."""
    return _SERVICE + key[:19] + key[27:]


def service_value(row: Service) -> bytes:
    extra_state = [row.state] if row.state in APPENDED_STATES else []
    fields = [
        row.name,
        [list(pair) for pair in row.tags],
        row.bound,
        row.dual,
        *row.real,
        row.epoch,
        row.balance,
        row.transport,
        row.since,
        row.uid,
        row.program,
        UP if extra_state else row.state,
        row.weight,
        row.version,
    ]
    return pack(fields + extra_state)


def claims_key(vip: bytes) -> bytes:
    return _CLAIMS + vip


def claims_value(claims: Iterable[Claim]) -> bytes:
    return pack([claim.fields() for claim in claims])


def info_value(programs: int, relay: PeerEndpoint | None = None) -> bytes:
    relay_field = {} if relay is None else {"relay": [*relay.address, relay.incarnation]}
    return pack({"programs": programs} | relay_field)


def ring_value(ring: Ring) -> bytes:
    return pack(ring.document())


def key_usage_value(key: str, count: int) -> bytes:
    return pack([key, count])


def record_key(name: records.RecordName) -> bytes:
    return _RECORD + "/".join(name).encode()


def record_name(key: bytes) -> records.RecordName | None:
    """Return the record's name, or None if the key is not a record's."""
    if not key.startswith(_RECORD):
        return None
    kind, _, rest = key[1:].decode(errors="replace").partition("/")
    return (kind, rest) if records.is_valid_name(kind, rest) and record_key((kind, rest)) == key else None


def vip_of_claims(key: bytes) -> bytes | None:
    """Return the virtual IP in a claims key, or None for any other key."""
    return key[1:] if key[:1] == _CLAIMS and len(key) == 17 else None


def is_service(key: bytes) -> bool:
    return key[:1] == _SERVICE and len(key) == 1 + _KEY.size


def service_of_key(host: str, key: bytes) -> Service:
    """Return a placeholder row with only the fields that the key contains."""
    vip, proto, port, instance = _KEY.unpack(key[1:])
    return Service(
        vip, port, instance, 0, None, (), bytes(16), False, "", ("", 0), ROUND_ROBIN, "", 0.0, 0, 0, host, proto
    )


def service(host: str, key: bytes, value: bytes) -> Service:
    """Decode another host's service. Raises MalformedRow if it is invalid."""
    if not is_service(key):
        raise MalformedRow("not a service's key")
    vip, proto, port, instance = _KEY.unpack(key[1:])
    fields = decode(value)
    if not isinstance(fields, list) or len(fields) < 15:
        raise MalformedRow("not a service")
    name, tags, bound, dual, address, real_port, epoch, balance, transport, since, uid, program, state, weight, ver = (
        fields[:15]
    )
    _check(isinstance(bound, bytes) and len(bound) == 16, "bound")
    _check(type(dual) is bool, "dual")
    _check(isinstance(epoch, bytes) and len(epoch) == 8, "epoch")
    _check(type(since) in (int, float) and math.isfinite(since), "since")
    return Service(
        vip,
        port,
        instance,
        program=_number(program, _U63),
        name=_name(name),
        tags=_tags(tags),
        bound=bound,
        dual=dual,
        listener="",
        real=(_address(address), _number(real_port, 65536, minimum=1)),
        balance=balance if balance in METHODS else ROUND_ROBIN,
        transport=_text(transport),
        since=float(since),
        uid=_number(uid, _U32),
        cookie=0,
        host=host,
        proto=proto,
        state=fields[15] if fields[15:] and fields[15] in APPENDED_STATES else _text(state),
        weight=_number(weight, _U32),
        version=_number(ver, _U63),
        epoch=epoch,
    )


def claims(host: str, key: bytes, value: bytes) -> list[Claim]:
    """Decode another host's claims to a virtual IP. Raises MalformedRow if they are invalid."""
    vip = vip_of_claims(key)
    fields = decode(value)
    _check(vip is not None and isinstance(fields, list) and len(fields) <= _MAX_CLAIMS, "claims")
    parsed = []
    for item in fields:
        _check(isinstance(item, list) and len(item) >= 5, "claim")
        name, uid, derived, is_open, stamp = item[:5]
        _check(type(derived) is bool and type(is_open) is bool, "claim")
        uid, stamp, is_private = _number(uid, _U32), _number(stamp, _U63), item[5:6] == [True]
        parsed.append(Claim(_name(name), vip or b"", uid, derived, is_open, stamp, host, is_private))
    return parsed


def programs(value: bytes) -> int:
    """Return the number of programs in a host's info row, or 0 if it is unreadable."""
    try:
        info = decode(value)
        return _number(info.get("programs"), _U32) if isinstance(info, dict) else 0
    except MalformedRow:
        return 0


def relay(value: bytes) -> PeerEndpoint | None:
    """Return where a host's UDP relay receives datagrams, or None if its info row has no valid address."""
    try:
        info = decode(value)
        relay_field = info.get("relay") if isinstance(info, dict) else None
        if not isinstance(relay_field, list) or len(relay_field) < 3:
            return None
        address, port, incarnation = relay_field[:3]
        _check(isinstance(incarnation, bytes) and len(incarnation) == 8, "an incarnation")
        return PeerEndpoint((_address(address), _number(port, 65536, minimum=1)), incarnation)
    except MalformedRow:
        return None


def ring(value: bytes) -> Ring:
    """Decode a host's key ring. Raises MalformedRow if it is invalid."""
    try:
        return Ring.of(decode(value))
    except ValueError as error:
        raise MalformedRow(str(error)) from None


def key_usage(value: bytes) -> tuple[str, int]:
    """Decode a key's name and another host's count of its packets. Raises MalformedRow if they are invalid."""
    fields = decode(value)
    _check(isinstance(fields, list) and len(fields) >= 2, "a key's usage")
    key, count = fields[:2]
    return _name(key) or "", _number(count, _U63)


def _check(is_valid: bool, what: str) -> None:
    if not is_valid:
        raise MalformedRow(f"{what} is malformed")


def _number(value: Any, limit: int, minimum: int = 0) -> int:
    _check(type(value) is int and minimum <= value < limit, "a number")
    return int(value)


def _text(value: Any) -> str:
    _check(isinstance(value, str) and len(value) <= _MAX_TEXT, "a text")
    return str(value)


def _name(value: Any) -> str | None:
    _check(value is None or (isinstance(value, str) and 0 < len(value) <= _MAX_NAME and value.isascii()), "a name")
    return None if value is None else str(value)


def _tags(value: Any) -> Tags:
    _check(isinstance(value, list), "tags")
    for pair in value:
        _check(isinstance(pair, list) and len(pair) == 2 and all(isinstance(part, str) for part in pair), "a tag")
    _check(sum(len(key.encode()) + len(text.encode()) + 2 for key, text in value) <= MAX_TAGS_SIZE + 2, "tags")
    return tuple((key, text) for key, text in value)


def _address(value: Any) -> str:
    try:
        _check(isinstance(value, str), "an address")
        return str(ipaddress.ip_address(value))
    except ValueError:
        raise MalformedRow("an address is malformed") from None


def decode(value: bytes) -> Any:
    """Decode a row's value without checking its fields. Raises MalformedRow if it is not msgpack."""
    try:
        return msgpack.unpackb(value, raw=False, strict_map_key=True)
    except Exception as error:  # msgpack raises many unrelated types
        raise MalformedRow(f"not msgpack: {error}") from None
