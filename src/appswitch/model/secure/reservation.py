"""Decides which names and addresses of other hosts stay *reserved* in a secure cluster.

Without this, a name would go to outside DNS, and an address to the default route, as soon as its host is cut off. Each
host therefore remembers what the others have. A reservation only prevents that: any live program outranks it.

A host's *epoch* identifies one run of its router. A name that a host gives up within the epoch in which it had it is
left to `model.holds`, because its program has ended. After a restart, the program may merely not have started yet. A
shutdown ends the programs before the host leaves, so a name is reserved again if its host goes away soon after that.

If a program of another name takes a reserved name's address, the name resolves to 233.252.0.1, which leads nowhere.
"""

from collections import defaultdict
from collections.abc import Container, Iterable, Mapping, Set
from typing import NamedTuple

from appswitch.model.address import pack, unpack

#: The limit on the reservations that one host remembers, and on the releases.
MAX_RESERVATIONS = 32_768
#: What a reserved name resolves to while a program of another name has its address. It is a multicast address for
#: documentation (RFC 6676), which no program can have or connect to. A negative answer would let resolvers search on.
NOWHERE = pack("233.252.0.1")
MAX_NAME_LENGTH = 255
#: Seconds that a shutdown may take, from the end of a program until the others know that its host is gone.
SHUTDOWN_TIME = 300.0


class Reservation(NamedTuple):
    """A name and its virtual IP on a host. The name is "" for a program that has only an address."""

    host: str
    name: str
    address: bytes

    def row(self) -> list[str]:
        """Return the form for files and for other hosts."""
        return [self.host, self.name, unpack(self.address)]

    @classmethod
    def of(cls, row: object) -> Reservation:
        """Parse the result of `row`. Raises ValueError if it is malformed."""
        match row:
            case [str(host), str(name), str(address)] if host and max(len(host), len(name)) <= MAX_NAME_LENGTH:
                return cls(host, name, pack(address))
        raise ValueError("a reservation is malformed")


def refusal_reason(host: str) -> str:
    return f"reserved for a program of the host {host}, which is out of reach or has not started it again"


def settle(
    remembered: Mapping[Reservation, int],
    claimed: Set[Reservation],
    epochs: Mapping[str, int],
    members: Container[str],
    released: Container[Reservation],
) -> dict[Reservation, int]:
    """Return the reservations to keep, oldest first, each with the last epoch in which its host had it.

    `claimed` is what live hosts have now. `epochs` has those of the live hosts whose claims are completely known.
    """
    kept = {
        reservation: epoch
        for reservation, epoch in remembered.items()
        if reservation not in claimed and reservation not in released and epochs.get(reservation.host) != epoch
    }
    kept |= {each: epochs.get(each.host, remembered.get(each, 0)) for each in sorted(claimed)}
    return {reservation: epoch for reservation, epoch in kept.items() if reservation.host in members}


class EndedClaims:
    """What live hosts have given up within the last `SHUTDOWN_TIME`. Times are seconds of a monotonic clock."""

    def __init__(self) -> None:
        self._ended: dict[Reservation, tuple[int, float]] = {}  # the epoch and the time, oldest first

    def epochs(self) -> dict[Reservation, int]:
        return {reservation: epoch for reservation, (epoch, _) in self._ended.items()}

    def has_expired(self, now: float) -> bool:
        """Return whether `take_orphans` would forget any."""
        return now - next(iter(self._ended.values()), (0, now))[1] > SHUTDOWN_TIME

    def add(self, ended: Mapping[Reservation, int], now: float) -> None:
        self._ended |= {reservation: (epoch, now) for reservation, epoch in ended.items()}
        self._ended = dict(list(self._ended.items())[-MAX_RESERVATIONS:])

    def take_orphans(self, claimed: Set[Reservation], live: Mapping[str, int], now: float) -> dict[Reservation, int]:
        """Remove and return those whose host is gone or has restarted. `live` has the epoch of each live host."""
        recent = {
            reservation: (epoch, ended_at)
            for reservation, (epoch, ended_at) in self._ended.items()
            if now - ended_at <= SHUTDOWN_TIME and reservation not in claimed
        }
        orphans = {each: epoch for each, (epoch, _) in recent.items() if live.get(each.host) != epoch}
        self._ended = {each: value for each, value in recent.items() if each not in orphans}
        return orphans


def excess(reservations: Iterable[Reservation], limit: int = MAX_RESERVATIONS) -> list[Reservation]:
    """Return what exceeds the limit: the oldest of the hosts that have most, so that no host displaces another's."""
    by_host: defaultdict[str, list[Reservation]] = defaultdict(list)
    for reservation in reservations:
        by_host[reservation.host].append(reservation)
    dropped = []
    for position, of_host in enumerate(sorted(by_host.values(), key=len)):
        share = min(len(of_host), limit // (len(by_host) - position))
        dropped += of_host[: len(of_host) - share]
        limit -= share
    return dropped
