"""Lets the supervisor wait until the workers have handled the messages that it has sent so far."""

from collections.abc import Callable
from functools import partial
from itertools import count

from appswitch.control.channel import messages
from appswitch.switch.supervisor.children.child import Child
from appswitch.switch.supervisor.context import SupervisorContext

#: Seconds to wait for a worker that is stuck or has died.
_TIMEOUT = 5.0


class WorkerBarrier:
    def __init__(self, context: SupervisorContext) -> None:
        self._context, self._requests = context, count()
        #: By request: the workers that have not answered, the timer, and the callback.
        self._pending: dict[int, tuple[set[Child], int, Callable[[], None]]] = {}

    def wait(self, then: Callable[[], None]) -> None:
        """Call `then` in a later turn of the loop, when all workers have answered or the time is up."""
        context, request = self._context, next(self._requests)
        workers = {child for child in context.roles.workers if child.serving}
        timer = context.loop.call_later(_TIMEOUT if workers else 0, partial(self._finish, request))
        self._pending[request] = workers, timer, then
        for child in workers:
            context.children.send(child, messages.Synchronize(request))

    def on_answer(self, child: Child, request: int) -> None:
        if request in self._pending:
            workers = self._pending[request][0]
            workers.discard(child)
            if not workers:
                self._finish(request)

    def _finish(self, request: int) -> None:
        _, timer, then = self._pending.pop(request)
        self._context.loop.cancel(timer)
        then()
