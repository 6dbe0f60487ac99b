"""Sends a change of a running program to the children that enforce it, and waits until they have applied it.

Those are the program's worker (TCP) and the relay (UDP and DNS). Each message has a number, which the child confirms.
"""

from collections.abc import Callable, Iterable
from itertools import count

from appswitch.control.channel.codec import Message
from appswitch.switch.registry import ProgramEntry
from appswitch.switch.supervisor.children.child import Child
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.switch.supervisor.control import ControlClient

#: The children that are yet to confirm a message, by its number.
Unconfirmed = dict[int, Child]


class Confirmations:
    def __init__(self, context: SupervisorContext) -> None:
        self._roles = context.roles
        self._children = context.children
        self._numbers = count()
        self._waiting: dict[ControlClient, tuple[Unconfirmed, Callable[[], object]]] = {}

    def send(self, entry: ProgramEntry, message: Callable[[int], Message]) -> Unconfirmed:
        """Send each child the message that `message` builds for a new number."""
        sent = {}
        for child in (self._roles.workers[entry.worker], self._roles.relay):
            if child.alive:  # otherwise its replacement gets the whole program
                number = next(self._numbers)
                sent[number] = child
                self._children.send(child, message(number))
        return sent

    def wait(self, client: ControlClient, sent: Iterable[Unconfirmed], then: Callable[[], object]) -> None:
        """Call `then` when these messages are confirmed, unless the client has disconnected by then."""
        client.busy = True
        self._waiting[client] = {number: child for each in sent for number, child in each.items()}, then
        self._settle(lambda number, child: False)

    def on_confirmed(self, confirmed: int) -> None:
        self._settle(lambda number, _: number == confirmed)

    def on_child_exit(self, exited: Child) -> None:
        """Stop waiting for a child. Its replacement gets the changed programs before it serves any."""
        self._settle(lambda _, child: child is exited)

    def on_client_close(self, client: ControlClient) -> None:
        self._waiting.pop(client, None)

    def _settle(self, is_done: Callable[[int, Child], bool]) -> None:
        for client, (unconfirmed, then) in list(self._waiting.items()):
            for number in [number for number, child in unconfirmed.items() if is_done(number, child)]:
                del unconfirmed[number]
            if not unconfirmed and client in self._waiting:
                del self._waiting[client]
                then()
