"""The states of an instance, which is one listener of a service.

An instance's state follows from the marks of its program and its host (marks.py).
"""

UP = "up"
#: It accepts connections, but they wait long in its queue.
SLOW = "slow"
#: It accepts none although connections are waiting.
STALLED = "stalled"
#: Its program has not passed its first health check yet.
STARTING = "starting"
UNHEALTHY = "unhealthy"
DRAINING = "draining"
STOPPING = "stopping"
#: The listener is closed. This state is never stored in the table.
DOWN = "down"
#: It claims something that the policy's owners reserve for others. This state appears only in listings.
DENIED = "denied"

HEALTHY = frozenset({UP, SLOW, STALLED})
#: The states of an instance whose health check does not pass.
FAILING = frozenset({STARTING, UNHEALTHY})
#: Instances in these states may get new connections.
OPEN = HEALTHY | FAILING
