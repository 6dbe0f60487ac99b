"""Decides for which ports `app up` waits after it has run a start command: those of the command's last start. No I/O.

Some tools choose a random port. So a port that has replaced another, or is in the ephemeral range, only stands for
"one more server" until the command has had it twice in a row.

For example, a command listens on 3000 and 41234 at its first start. Its next start is awaited until it listens on 3000
and on any second port. If that second port is 41234 again, the third start is awaited at exactly these two ports.
"""

from collections.abc import Collection, Sequence
from typing import NamedTuple

from appswitch.linux.sockets.sockopt import FIRST_EPHEMERAL_PORT

#: Seconds after a start command's start for which its ports are awaited.
WAIT_TIME = 30.0


class UsualPorts(NamedTuple):
    """The ports of a command's last start. It is stored and sent as a list of its two fields."""

    #: The next start must listen on these very ports.
    fixed: Sequence[int] = ()
    #: The next start must have as many further ports, with any numbers.
    varying: Sequence[int] = ()

    @property
    def all(self) -> set[int]:
        return {*self.fixed, *self.varying}

    def lack(self, ports: Collection[int]) -> str | None:
        """Describe what a command that listens on these ports must still do, or return None."""
        if missing := sorted(set(self.fixed).difference(ports)):
            others = f" (it listens on {_listed(new)})" if (new := set(ports) - self.all) else ""
            return f"to listen on port{'s' if len(missing) > 1 else ''} {_listed(missing)}, as it did before{others}"
        count = len(self.all)
        if len(ports) >= count:
            return None
        return f"to listen on {count} ports, as it did before" if count > 1 else "to listen"

    def after(self, ports: Collection[int]) -> UsualPorts:
        """Return what the next start awaits, if the current start has these ports."""
        new = set(ports) - self.all
        has_lost_one = not self.all.issubset(ports)  # a new port may then be its replacement
        varying = {port for port in new if has_lost_one or port >= FIRST_EPHEMERAL_PORT}
        return UsualPorts(sorted(set(ports) - varying), sorted(varying))


def _listed(ports: Collection[int]) -> str:
    return ", ".join(map(str, sorted(ports)))
