"""Delays the reply to a listen() or a UDP bind() while other hosts may refuse the port without asking this one.

They do so while they have a refusal lease (`model.cluster.refusal_lease`). The relay withdraws those. If it does not
answer, the call returns when they have expired.

The port therefore works at a client's first attempt. The delay is one round trip, or up to 2 seconds if a client's host
has just become unreachable.
"""

import time
from collections.abc import Callable

from appswitch.linux.syscalls.seccomp import Call
from appswitch.model.cluster.refusal_lease import ServicePort
from appswitch.table.cluster.lease_expiries import LeaseExpiries
from appswitch.trap.program import TrappedProgram
from appswitch.trap.worker import Worker


def delay(worker: Worker, program: TrappedProgram, call: Call, port: ServicePort, reply: Callable[[], object]) -> bool:
    """Return whether the call that has just opened a port must wait. If so, park it, and call `reply` afterwards."""
    if worker.hosts.ring is None:
        return False
    now = time.monotonic()
    expiry = LeaseExpiries(worker.table.directory).of(port, now)
    if expiry <= now:
        return False
    waiting = worker.pending.park(program, call)
    waiting.until(expiry, reply)
    worker.relay.withdraw_leases(port, lambda _: waiting.resume(reply))
    return True
