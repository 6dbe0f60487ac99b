"""`--open`: serves a program's port as http://NAME.localhost on the host's loopback.

This module parses the option, and selects the listener (`row`) that gets a client. `opening_http.py` finds the NAME.
"""

from collections.abc import Iterable
from typing import NamedTuple

from appswitch.model.address import is_any, is_loopback, is_v4, loopback_like
from appswitch.model.identity import Refusal
from appswitch.model.options.exposure import BY_HOST, PublishedSocket
from appswitch.model.service import TCP, Service
from appswitch.util.text.number import whole

#: The maximum number of host ports that one program may open.
MAX_OPENINGS = 32
NEEDS_NAME = "--open serves http://NAME.localhost, and this program has no name: give it one with --name"


class Opening(NamedTuple):
    """One `--open`: a program's `port` is served at `host_port` of the host's loopback."""

    host_port: int
    port: int

    def places(self) -> list[PublishedSocket]:
        """Return the sockets of the host that this needs. All programs that open the host port share them."""
        return [PublishedSocket(address, self.host_port, BY_HOST) for address in ("127.0.0.1", "::1")]

    def is_for(self, row: Service) -> bool:
        """Return whether this leads to `row`, a listener of the same program."""
        reachable = is_any(row.bound) or is_loopback(row.bound) or row.bound == row.vip
        return row.proto == TCP and row.port == self.port and reachable


class Url(NamedTuple):
    host: str
    host_port: int

    def __str__(self) -> str:
        return f"http://{self.host}:{self.host_port}"


def parse(text: str) -> Opening:
    """Parse HOSTPORT:PORT, or one PORT for both. Raises Refusal if it is invalid."""
    first, colon, second = text.partition(":")
    host_port, port = whole(first, 1, 65535), whole(second if colon else first, 1, 65535)
    if host_port is None or port is None:
        raise Refusal(f"--open takes PORT or HOSTPORT:PORT, with ports from 1 to 65535, not {text[:80]!r}")
    return Opening(host_port, port)


def check(openings: Iterable[Opening]) -> tuple[Opening, ...]:
    """Return one program's openings without duplicates. Raises Refusal if they conflict or are too many."""
    by_host_port: dict[int, Opening] = {}
    for opening in openings:
        if (first := by_host_port.setdefault(opening.host_port, opening)) != opening:
            raise Refusal(
                f"--open leads port {opening.host_port} of this host to both {first.port} and {opening.port}: give "
                "each port of the host once"
            )
    if len(by_host_port) > MAX_OPENINGS:
        raise Refusal(f"--open: give at most {MAX_OPENINGS} ports")
    return tuple(by_host_port.values())


def best_listeners(rows: Iterable[Service], client: bytes) -> list[Service]:
    """Return each program's best listeners: those that the client would reach natively, else the other family's."""

    def rank(row: Service) -> tuple[bool, bool, int]:
        return row.accepts(loopback_like(client)), row.bound != row.vip, row.specificity

    ranked = [(rank(row), row) for row in rows]
    best = {row.program: value for value, row in sorted(ranked, key=lambda pair: pair[0])}  # the last one wins
    return [row for value, row in ranked if value == best[row.program]]


def visible_addresses(row: Service, client: bytes) -> tuple[bytes, bytes]:
    """Return the client's and the server's address as the server sees them, in a family that it accepts."""
    if not row.accepts_family(v4=is_v4(client)):
        client = loopback_like(row.bound)
    return client, loopback_like(client) if is_any(row.bound) else row.bound
