"""Kills the containers that have lost their network with an earlier switch, in an order in which they can restart.

A container that has joined another's network (the *owner*) can only start while that one runs.
"""

import logging
import signal
from collections.abc import Sequence
from functools import partial

from appswitch.features.containers.engines import missed_starts
from appswitch.switch import unserved_programs
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.switch.unserved_programs import Row

log = logging.getLogger("appswitch.supervisor")

#: Seconds to wait for the restart of an owner, which may have no restart policy, and between two checks.
_RESTART_TIMEOUT, _POLL_INTERVAL = 20.0, 0.2


def kill(context: SupervisorContext, containers: list[Row]) -> None:
    """Kill the owners now, and the containers that have joined one when it starts again."""
    waiting = unserved_programs.joiners(containers)
    later = [row for rows in waiting.values() for row in rows]
    _kill([row for row in containers if row not in later], later)
    deadline = context.loop.now() + _RESTART_TIMEOUT

    def check() -> None:
        # The engine holds the owner's lock until its start is complete, so a joiner's restart waits for that.
        started = {entry.container.id for entry in context.registry.attached() if entry.container}
        due = [owner for owner in waiting if owner in started or context.loop.now() >= deadline]
        _kill([row for owner in due for row in waiting.pop(owner)])
        if waiting:
            context.loop.call_later(_POLL_INTERVAL, check)

    check()


def resume(context: SupervisorContext) -> None:
    """Continue where the previous supervisor of this switch has stopped."""
    kill(context, [row for row in unserved_programs.running(context.run_dir, with_killed=True) if row.get("killed")])


def restart_missed(context: SupervisorContext) -> None:
    """Restart the containers that could not start while no switch was up, in a forked process."""
    if missed_starts.recorded(path := context.run_dir.missed_starts):
        try:
            context.forks.spawn("appswitch-start", partial(missed_starts.restart, path), [], signal.SIGKILL)
        except OSError as error:
            log.error("containers that could not start without a switch stay stopped (%s): use `docker start`", error)


def _kill(containers: list[Row], spare: Sequence[Row] = ()) -> None:
    if containers:
        unserved_programs.kill(containers, spare)
    for row in containers:
        log.warning("killed the container %s (process %d), which had lost its network", row["name"], row["pid"])
