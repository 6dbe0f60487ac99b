"""Chooses the source port by which a receiver knows a conversation, so that its replies reach no other socket.

All programs of a name have one address, so their sockets may have equal ports. A client keeps its own port if that is
free, and otherwise gets the one that has been unused longest. The port of an evicted conversation *rests* for a while,
because the receiver may still reply to it. This module does no I/O.

When a conversation with a port in `EPHEMERAL_PORTS` is reclaimed, the port rests for 30 seconds. What the server
sends to it meanwhile is dropped and counted as `udp_late`, and another program that has the same port appears under a
different one. If all free ports are resting, the one that has rested longest is used early. A restart of the relay ends
all rests.

A port also rests after its last datagram if two programs had it at the same time. Otherwise, a program that binds a
port after another has closed it can get what is still sent there, as it would without AppSwitch.
"""

from collections import OrderedDict
from collections.abc import Callable, Container, Hashable, Iterator
from itertools import chain, count, islice
from random import Random
from typing import NamedTuple

from appswitch.util.limits.bounded_dict import BoundedDict

EPHEMERAL_PORTS = range(32768, 61000)  # the default ip_local_port_range
#: These serve if a receiver with the client's address has nearly all ephemeral ports itself.
_SPARE_PORTS = range(61000, 65536)
#: No reply can be sent to this source port (RFC 768).
NO_PORT = 0
REST_SECONDS = 30.0
#: How many released ports are remembered. Older ones count as never used.
MAX_RELEASES = 65536
_MAX_ATTEMPTS = 64
#: Sorting a pool's ports takes milliseconds, so this many of the best are kept, for this many pools.
_QUEUE_LENGTH = 2048
_MAX_QUEUES = 32


class Pool(NamedTuple):
    """The source ports that one client address has at one port of a receiver.

    `prefix` is the key of that receiver's replies without its last two bytes, which are the client's port.
    """

    receiver: Hashable
    prefix: bytes


class _Release(NamedTuple):
    """The end of a port's last conversation. `number` orders the releases, and `client` identifies its socket."""

    number: int
    rests_until: float = 0.0
    client: Hashable = None


_NEVER_USED = _Release(0)


class ReleasedPorts:
    """Remembers when source ports were released. A port is named by its receiver and the key of the replies to it."""

    def __init__(self, random: Random) -> None:
        self._random = random
        self._numbers = count(1)
        self._releases: OrderedDict[tuple[Hashable, bytes], _Release] = OrderedDict()
        #: The next ports of nearly exhausted pools, each after the number of its release. The best one is the last.
        self._queues = BoundedDict[Pool, list[tuple[int, int]]](_MAX_QUEUES)

    def release(self, receiver: Hashable, reply_key: bytes, client: Hashable, evicted_at: float | None) -> None:
        """Note that a conversation has ended. Its port rests if it was evicted.

        Other ports than ephemeral ones never rest, because a program that binds one expects all its datagrams.
        """
        if int.from_bytes(reply_key[-2:]) not in EPHEMERAL_PORTS:
            return
        number = next(self._numbers)
        release = _Release(number) if evicted_at is None else _Release(number, evicted_at + REST_SECONDS, client)
        self._releases.pop((receiver, reply_key), None)
        self._releases[receiver, reply_key] = release
        if len(self._releases) > MAX_RELEASES:
            self._releases.popitem(last=False)

    def is_resting(self, receiver: Hashable, reply_key: bytes, now: float, client: Hashable = None) -> bool:
        """Return whether a port rests. It does not for the `client` that had it, to which late replies belong."""
        release = self._releases.get((receiver, reply_key))
        return release is not None and now < release.rests_until and release.client != client

    def choose(self, pool: Pool, used_keys: Container[bytes], is_taken: Callable[[int], bool]) -> int:
        """Return the free port that has been unused longest, even if it still rests, or else `NO_PORT`.

        `used_keys` has the keys of the receiver's conversations. `is_taken` may rule out further ports.
        """
        candidates = chain(
            (port for port in self._draw(EPHEMERAL_PORTS) if self._release_number(pool, port) == 0),
            islice(self._longest_unused(pool, used_keys), _MAX_ATTEMPTS),
            self._draw(_SPARE_PORTS),
        )
        unused = (port for port in candidates if pool.prefix + port.to_bytes(2) not in used_keys)
        return next((port for port in unused if not is_taken(port)), NO_PORT)

    def _draw(self, ports: range) -> Iterator[int]:
        return (self._random.choice(ports) for _ in range(_MAX_ATTEMPTS))

    def _release_number(self, pool: Pool, port: int) -> int:
        return self._releases.get((pool.receiver, pool.prefix + port.to_bytes(2)), _NEVER_USED).number

    def _longest_unused(self, pool: Pool, used_keys: Container[bytes]) -> Iterator[int]:
        """Yield the ports without a conversation, in the order of their release."""

        def is_unused(port: int) -> bool:
            return pool.prefix + port.to_bytes(2) not in used_keys

        queue = self._queues.setdefault(pool, [])
        while queue:
            number, port = queue.pop()
            if is_unused(port) and number == self._release_number(pool, port):
                yield port
        ranked = sorted((self._release_number(pool, port), port) for port in EPHEMERAL_PORTS if is_unused(port))
        queue += reversed(ranked[:_QUEUE_LENGTH])
        while queue:
            yield queue.pop()[1]
