"""The reasons for rejecting the header of a connection or datagram from another host, with their likely causes."""


class HeaderRefused(Exception):
    """A header was rejected. `reason` is one word for counters and log lines."""

    reason = "malformed"


class Truncated(HeaderRefused):
    """The header is valid so far, but incomplete. It has at least `needs` bytes."""

    reason = "missing"

    def __init__(self, needs: int) -> None:
        super().__init__(f"the header has {needs} bytes at least")
        self.needs = needs


class Timeout(HeaderRefused):
    """The header did not arrive in time."""

    reason = "timeout"


class MalformedHeader(HeaderRefused):
    """The header is not in this version's format: the peer runs other software, or the bytes were corrupted."""

    reason = "malformed"


class Missing(MalformedHeader):
    """There is no header at all: the peer is not a host of a cluster, and should not use this port."""

    reason = "missing"


class Unauthenticated(HeaderRefused):
    """No key of this cluster authenticates the header: it was forged, altered in transit, or uses a retired key."""

    reason = "forged"


class Misdirected(HeaderRefused):
    """The header is authentic, but for another service or instance: it was redirected, or an old address was reused."""

    reason = "misdirected"


class Stale(HeaderRefused):
    """It is authentic, but names an earlier epoch (the listener's random id): the peer's table is old, or a replay."""

    reason = "stale"


class Replayed(HeaderRefused):
    """The header is authentic, but its counter was seen before or is too old to check."""

    reason = "replayed"
