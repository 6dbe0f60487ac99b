"""Delays the reply to listen() until the application's other hosts have the new listener's row.

Usually that is unnecessary, because a host asks before it refuses an unknown port (`calls/unknown_port.py`). But it
does not ask while it has another row for the port, whose listener may be closed. Nor can the kernel generator ask.
A host that has a refusal lease asks again once that is withdrawn (`other_hosts/lease_barrier.py`).

The wait is usually a few milliseconds. If the name runs on more than 64 other hosts, listen() does not wait.
"""

import time
from functools import partial

from appswitch.linux.syscalls.seccomp import Call
from appswitch.model.cluster.refusal_lease import ServicePort
from appswitch.model.service import KERNEL_LISTENER, TCP, Service
from appswitch.trap.other_hosts import lease_barrier
from appswitch.trap.program import TrappedProgram
from appswitch.trap.worker import Worker

#: Seconds after which listen() returns anyway. They cover one lost update, which is requested again after 0.2 s.
TIMEOUT = 0.5
#: Seconds until the hosts are asked again. The interval doubles each time.
_FIRST_INTERVAL = 0.001


def reply_when_reachable(worker: Worker, program: TrappedProgram, call: Call, row: Service) -> None:
    """Answer a listen() once the programs of its name can reach the listener, on this host and on others."""
    reply = partial(reply_when_withdrawn, worker, program, call, row.port)
    if not _must_wait(worker, program, row):
        reply()
        return
    waiting = worker.pending.park(program, call)
    waiting.until(time.monotonic() + TIMEOUT, reply)

    def ask(interval: float) -> None:
        if not waiting.done:
            worker.relay.ask_who_lacks(row, partial(on_answer, interval))

    def on_answer(interval: float, is_lacking: bool) -> None:
        if is_lacking:
            worker.events.call_later(interval, partial(ask, 2 * interval))
        else:
            waiting.resume(reply)

    ask(_FIRST_INTERVAL)


def reply_when_withdrawn(worker: Worker, program: TrappedProgram, call: Call, port: int) -> None:
    """Answer a listen() once no host has a refusal lease for the port, and this host's programs can reach it."""
    reply = partial(reply_when_local, worker, program, call)
    if not lease_barrier.delay(worker, program, call, ServicePort(program.identity.vip, port, TCP), reply):
        reply()


def reply_when_local(worker: Worker, program: TrappedProgram, call: Call) -> None:
    """Answer a listen() once this host's programs can reach the listener. Only an extension delays that."""
    for delay in worker.listen_delays:
        if delay(program, call):
            return
    program.reply(call)


def _must_wait(worker: Worker, program: TrappedProgram, row: Service) -> bool:
    table = worker.table
    if not row.epoch or not any(claim.host for claim in table.claims(row.vip)):
        return False
    if program.container is not None and program.container.private:  # replicas that share no localhost
        return False
    # The rows come first, because a port is recorded as its row is deleted.
    has_other_rows = len(table.lookup(row.vip, row.port)[0]) > 1
    was_used = table.own_ports.get(program.identity, row.port) is not None
    return has_other_rows or was_used or row.transport == KERNEL_LISTENER
