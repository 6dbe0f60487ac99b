"""`drain`, `undrain` and `stop`: which programs of a host are meant, and who may."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from appswitch.model.address import unpack
from appswitch.model.identity import Identity, Refusal
from appswitch.model.states import DEFAULT_GRACE, DRAINING, STOPPING, Mark

DRAIN, UNDRAIN, STOP = "drain", "undrain", "stop"
#: As STOP, but whoever asks sends the signal.
WITHDRAW = "withdraw"
#: Changes nothing.
SHOW = "show"
ACTIONS = (DRAIN, UNDRAIN, STOP, WITHDRAW, SHOW)
#: Seconds that open connections may be given.
LONGEST = 86400.0


class Request(NamedTuple):
    """`name`: or virtual IP, or part. Without a name, `programs` or `pid` the whole host is meant."""

    action: str
    name: str | None = None
    programs: list[int] | None = None
    pid: int | None = None
    seconds: float = 0.0
    grace: float = DEFAULT_GRACE

    @property
    def of_host(self) -> bool:
        return self.name is None and self.programs is None and self.pid is None

    def means(self, number: int, who: Identity) -> bool:
        """As far as name and number say."""
        is_named = self.name in (None, who.name, who.label, unpack(who.vip))
        return is_named and (self.programs is None or number in self.programs)

    def mark(self, now: float) -> Mark | None:
        if self.action == DRAIN:
            return Mark(DRAINING, "the host is drained" if self.of_host else "")
        if self.action == UNDRAIN:
            return None
        return Mark(STOPPING, "", now + self.seconds, self.action == STOP, self.grace)


def permitted(request: Request, meant: Mapping[int, Identity], uid: int | None) -> list[int]:
    """Those of the programs that this user may do it to. None: root, or the switch's user. Refusal."""
    if uid is not None and request.of_host:
        raise Refusal(f"only root and the switch's user may {request.action} a host: name a program of your own")
    own = [number for number, who in meant.items() if uid in (None, who.uid)]
    if meant and not own:
        raise Refusal(not_permitted(request, next(iter(meant.values()))))
    return own


def not_permitted(request: Request, who: Identity) -> str:
    return f"{who.label} is a program of user {who.uid}: {request.action} it as that user, or as root"
