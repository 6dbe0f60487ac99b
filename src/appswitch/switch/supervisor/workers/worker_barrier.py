"""Lets the supervisor wait until the workers have handled the messages that it has sent so far."""

from collections.abc import Callable
from functools import partial
from itertools import count
from typing import NamedTuple

from appswitch.control.channel import messages
from appswitch.switch.supervisor.children.child import Child
from appswitch.switch.supervisor.context import SupervisorContext

#: Seconds to wait for a worker that is stuck or has died.
_TIMEOUT = 5.0


class _Wait(NamedTuple):
    """One call of `wait` that has not ended."""

    unanswered: set[Child]
    timer: int
    then: Callable[[], None]


class WorkerBarrier:
    def __init__(self, context: SupervisorContext) -> None:
        self._context, self._requests = context, count()
        #: By the number of the request.
        self._pending: dict[int, _Wait] = {}

    def wait(self, then: Callable[[], None]) -> None:
        """Call `then` in a later turn of the loop, when all workers have answered or the time is up."""
        context, request = self._context, next(self._requests)
        workers = {child for child in context.roles.workers if child.serving}
        timer = context.loop.call_later(_TIMEOUT if workers else 0, partial(self._finish, request))
        self._pending[request] = _Wait(workers, timer, then)
        for child in workers:
            context.children.send(child, messages.Synchronize(request))

    def on_answer(self, child: Child, request: int) -> None:
        if request in self._pending:
            workers = self._pending[request].unanswered
            workers.discard(child)
            if not workers:
                self._finish(request)

    def _finish(self, request: int) -> None:
        wait = self._pending.pop(request)
        self._context.loop.cancel(wait.timer)
        wait.then()
