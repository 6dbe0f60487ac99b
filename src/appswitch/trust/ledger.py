"""Who belongs to a secure cluster: signed statements that any host can relay, and that merge in any order.

A statement is one byte for its kind, and then:

    certificate   a host's, in DER
    endpoint      [key, number, address, gossip port, session, is admin], signed by that host; the highest number holds
    removal       [key], signed by the authority, or by that host when it leaves
    stage         [stage], signed by the authority; the highest holds

The lists are MessagePack, followed by a signature over all before it.
"""

from __future__ import annotations

import hashlib
import ipaddress
from collections.abc import Iterable
from typing import Any, NamedTuple

import msgpack

from appswitch.model import tunnel
from appswitch.trust.certificates import Authority, Host, Request
from appswitch.trust.signing import SIGNATURE_SIZE, STATEMENT, Signer, Untrusted, is_signed

#: Hosts get certificates; programs' traffic uses the tunnel; nothing else is accepted.
ENROLLING, ENCRYPTING, ENFORCED = range(3)
STAGES = ("enrolling", "encrypting", "enforced")
MAX_STATEMENT = 2048
_CERTIFICATE, _ENDPOINT, _REMOVAL, _STAGE = b"c", b"e", b"r", b"s"
_ID_SIZE = 12


class Endpoint(NamedTuple):
    """Where a host is outside the tunnel. `session` is new whenever its WireGuard has lost its state."""

    address: str
    gossip_port: int
    session: bytes
    is_admin: bool

    @property
    def port(self) -> int:
        return tunnel.port_beside(self.gossip_port)


class _Entry(NamedTuple):
    """Of two statements about one subject, the greater entry holds."""

    rank: int
    statement: bytes
    value: Any


class Ledger:
    def __init__(self, authority: Authority) -> None:
        self.authority = authority
        self._entries: dict[bytes, dict[bytes, _Entry]] = {
            kind: {} for kind in (_CERTIFICATE, _REMOVAL, _ENDPOINT, _STAGE)
        }
        #: The statements that hold, by id.
        self.statements: dict[bytes, bytes] = {}
        self._members: dict[str, Host] | None = None
        self._digest = b""

    @property
    def stage(self) -> int:
        entry = self._entries[_STAGE].get(b"")
        return min(entry.rank, ENFORCED) if entry else ENROLLING

    @property
    def digest(self) -> bytes:
        self._digest = self._digest or hashlib.sha256(b"".join(sorted(self.statements))).digest()
        return self._digest

    @property
    def members(self) -> dict[str, Host]:
        """By name. If two admins have certified one name, address or tunnel key twice, the lower serial keeps it."""
        if self._members is None:
            self._members = {}
            taken: set[object] = set()
            for host in sorted(self.certified(), key=lambda host: (host.serial, host.key)):
                claims = {("name", host.name.lower()), host.address, host.tunnel_key}
                if not self.is_removed(host.key) and taken.isdisjoint(claims):
                    self._members[host.name] = host
                    taken |= claims
        return self._members

    def certified(self) -> list[Host]:
        """Removed hosts too."""
        return [entry.value for entry in self._entries[_CERTIFICATE].values()]

    def host(self, key: bytes) -> Host | None:
        entry = self._entries[_CERTIFICATE].get(key)
        return entry.value if entry else None

    def is_member(self, key: bytes) -> bool:
        return (host := self.host(key)) is not None and self.members.get(host.name) is host

    def is_removed(self, key: bytes) -> bool:
        return key in self._entries[_REMOVAL]

    def endpoint(self, key: bytes) -> Endpoint | None:
        entry = self._entries[_ENDPOINT].get(key)
        return entry.value if entry else None

    def announcements(self, key: bytes) -> int:
        """The number of a host's last endpoint."""
        entry = self._entries[_ENDPOINT].get(key)
        return entry.rank if entry else 0

    def about(self, key: bytes) -> list[bytes]:
        """The statements about one host."""
        return [entries[key].statement for entries in self._entries.values() if key in entries]

    def burned_tokens(self) -> set[str]:
        """The ids of the tokens that hosts know which an admin has removed."""
        return {
            self._entries[_CERTIFICATE][key].value.token for key, one in self._entries[_REMOVAL].items() if one.rank
        }

    def merge(self, statements: Iterable[bytes]) -> tuple[bool, int]:
        """Returns whether anything was new, and how many statements were refused."""
        changed, refused = False, 0
        for statement in sorted(statements, key=lambda one: one[:1] != _CERTIFICATE):
            try:
                changed |= self.add(statement)
            except Untrusted:
                refused += 1
        return changed, refused

    def add(self, statement: bytes) -> bool:
        """Returns whether it was new. Raises Untrusted."""
        if id_of(statement) in self.statements:
            return False
        subject, entry = self._check(statement)
        kind = statement[:1]
        before = self._entries[kind].get(subject)
        if before is not None:
            if before[:2] > entry[:2]:
                return False
            del self.statements[id_of(before.statement)]
        self._entries[kind][subject], self.statements[id_of(statement)] = entry, statement
        self._digest = b""
        if kind in (_CERTIFICATE, _REMOVAL):
            self._members = None
        return True

    def _check(self, statement: bytes) -> tuple[bytes, _Entry]:
        if len(statement) > MAX_STATEMENT:
            raise Untrusted("a statement is too long")
        if statement[:1] == _CERTIFICATE:
            host = self.authority.host(statement[1:])
            return host.key, _Entry(-host.serial, statement, host)
        signed, signature = statement[:-SIGNATURE_SIZE], statement[-SIGNATURE_SIZE:]

        def is_by(key: bytes) -> bool:
            return is_signed(key, STATEMENT, signed, signature)

        match signed[:1], _unpack(signed[1:]):
            case b"s", [int(stage), *_] if is_by(self.authority.key):
                return b"", _Entry(stage, statement, None)
            case b"r", [bytes(key), *_] if self.host(key) and ((by_admin := is_by(self.authority.key)) or is_by(key)):
                return key, _Entry(by_admin, statement, None)
            case b"e", [bytes(key), int(number), str(address), int(port), bytes(session), bool(is_admin), *_] if (
                self.host(key) and number < 1 << 62 and _is_endpoint(address, port) and is_by(key)
            ):
                return key, _Entry(number, statement, Endpoint(address, port, session, is_admin))
        raise Untrusted("a statement is malformed, or not signed by its author")

    # Statements to add

    def certificate(self, signer: Signer, request: Request, token: str) -> bytes:
        """Raises Untrusted if a member has the name or the tunnel key."""
        for host in self.members.values():
            if host.name.lower() == request.name.lower() or host.tunnel_key == request.tunnel_key:
                raise Untrusted(
                    f"the name {host.name} belongs to another host: choose another with --node-name, or run "
                    f"`appswitch members remove {host.name}` on an admin host"
                )
        hosts = self.certified()
        address = tunnel.free_address(request.key, {host.address for host in hosts})
        serial = 1 + max((host.serial for host in hosts), default=1)
        return presented(self.authority.issue(signer, request, address, token, serial))

    def moved(self, signer: Signer, endpoint: Endpoint) -> bytes:
        return _sign(signer, _ENDPOINT, [signer.public, self.announcements(signer.public) + 1, *endpoint])


def presented(der: bytes) -> bytes:
    """The statement of a certificate."""
    return _CERTIFICATE + der


def removal(signer: Signer, key: bytes) -> bytes:
    return _sign(signer, _REMOVAL, [key])


def advance(signer: Signer, stage: int) -> bytes:
    return _sign(signer, _STAGE, [stage])


def id_of(statement: bytes) -> bytes:
    return hashlib.sha256(statement).digest()[:_ID_SIZE]


def _sign(signer: Signer, kind: bytes, fields: list[object]) -> bytes:
    signed: bytes = kind + msgpack.packb(fields)
    return signed + signer.sign(STATEMENT, signed)


def _unpack(data: bytes) -> object:
    try:
        return msgpack.unpackb(data)
    except Exception:  # msgpack has many
        return None


def _is_endpoint(address: str, gossip_port: int) -> bool:
    """It goes into WireGuard's configuration as text."""
    try:
        is_plain = str(ipaddress.ip_address(address)) == address and "%" not in address
    except ValueError:
        return False
    return is_plain and not tunnel.is_tunnel_address(address) and type(gossip_port) is int and 0 < gossip_port < 65535
