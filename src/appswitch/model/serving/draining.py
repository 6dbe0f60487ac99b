"""The requests of `appswitch drain`, `undrain` and `stop`: which programs they select, and who may make them.

A drained program gets no new connections. `stop` drains it, waits for its open connections, and then signals it.
"""

from collections.abc import Mapping
from typing import NamedTuple

from appswitch.model.address import unpack
from appswitch.model.identity import Identity, Refusal
from appswitch.model.marks import DEFAULT_GRACE, Mark
from appswitch.model.states import DRAINING, STOPPING

DRAIN, UNDRAIN, STOP = "drain", "undrain", "stop"
#: Like STOP, but the requester sends the signal itself.
WITHDRAW = "withdraw"
#: Only reports the state.
SHOW = "show"
ACTIONS = (DRAIN, UNDRAIN, STOP, WITHDRAW, SHOW)
#: The maximum number of seconds to wait for open connections.
MAX_DRAIN_TIME = 86400.0


class DrainRequest(NamedTuple):
    """A request to drain, undrain or stop programs. The field names are JSON keys.

    `name` is a name, virtual IP or part label. Without `name`, `programs` and `pid`, the whole host is selected.
    `seconds` is the wait for open connections, and `grace` the time that a program gets to stop its children.
    """

    action: str
    name: str | None = None
    programs: list[int] | None = None
    pid: int | None = None
    seconds: float = 0.0
    grace: float = DEFAULT_GRACE

    @property
    def is_for_host(self) -> bool:
        return self.name is None and self.programs is None and self.pid is None

    def selects(self, number: int, identity: Identity) -> bool:
        """Return whether the program's name and number match the request. The caller checks `pid`."""
        is_named = self.name in (None, identity.name, identity.label, unpack(identity.vip))
        return is_named and (self.programs is None or number in self.programs)

    def mark(self, now: float) -> Mark | None:
        """Return the state to impose on the programs, with its reason and deadline (a `Mark`), or None to clear it."""
        if self.action == DRAIN:
            return Mark(DRAINING, "the host is drained" if self.is_for_host else "")
        if self.action == UNDRAIN:
            return None
        return Mark(STOPPING, until=now + self.seconds, signal=self.action == STOP, grace=self.grace)


def permitted(request: DrainRequest, selected: Mapping[int, Identity], uid: int | None) -> list[int]:
    """Return the programs that `uid` (None: root or the switch's user) may act on. Raises Refusal if it is denied."""
    if uid is not None and request.is_for_host:
        raise Refusal(f"only root and the switch's user may {request.action} a host: name a program of your own")
    allowed = [number for number, identity in selected.items() if uid in (None, identity.uid)]
    if selected and not allowed:
        raise Refusal(not_permitted_message(request, next(iter(selected.values()))))
    return allowed


def not_permitted_message(request: DrainRequest, identity: Identity) -> str:
    return f"{identity.label} is a program of user {identity.uid}: {request.action} it as that user, or as root"
