"""Gives a listener's row to its *successor*: another program of the same identity, to which the socket was passed.

That happens when the listener's program exits or is drained, or when a newer program begins to use the socket. The row
keeps its instance number, its Unix socket and its port for other hosts, so clients notice nothing. The successor's
worker gets the descriptors that the previous one had stored, and recovers the listener as after a restart.

For example, program 4 listens as `web` on port 80. For a reload, its user starts program 9 with the same name, and
program 4 passes the listener to it over a Unix socket. The switch does not see that.

1. Program 9 calls accept() on the listener. Its worker finds that the row is program 4's, and that both have the same
   identity. So it serves the call, and sends `ClaimListeners` (`trap/listeners/foreign_listeners.py`).
2. `on_claim` goes through the listeners of the older programs at that virtual IP, and searches program 9's
   descriptors for each. It finds the listener of port 80.
3. `_move` rewrites the row with program 9's number, tags and weight.
4. Program 4's worker gets `ReleaseListener`. Program 9's worker gets the stored descriptors, and then `AdoptListener`.
5. Program 4 exits, and has no row left to delete. The connections in the accept queue have stayed there all along.

Had program 4 exited before step 1, `on_exit` would have made the search and the move.

A listener that outlives its program without a successor is an *orphan* (`orphanage.py`). If a program of another
identity has it, it is shut down.

If the successor exits while the old program still has the listener, the row moves back. Flows keep the number of the
program that created the listener.

The listener can be lost if the old program exits while the switch is down. While it lies only in systemd's descriptor
store, new clients are refused.
"""

import itertools
import logging
import os
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import replace
from functools import partial

from appswitch.control.channel import messages
from appswitch.linux.events.timers import Timer
from appswitch.model.marks import DRAIN
from appswitch.model.service import KERNEL_LISTENER, TCP, Service, instance_number, listener_path
from appswitch.model.serving.takeover import may_take_over
from appswitch.switch import published_ports
from appswitch.switch.registry import ProgramEntry
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.switch.supervisor.listeners import listener_sockets
from appswitch.switch.supervisor.listeners.listener_sockets import Holder, KernelListenerHooks
from appswitch.switch.supervisor.listeners.orphanage import Orphanage
from appswitch.switch.supervisor.shutdown import Shutdown
from appswitch.switch.supervisor.workers.worker_fds import WorkerFds
from appswitch.table.store import Table
from appswitch.trap import options
from appswitch.trap.addresses import reserved_ports
from appswitch.trap.listeners import orphans

log = logging.getLogger("appswitch.supervisor")

#: Receiving a socket raises no event, so it is looked for again. The delay doubles between these numbers of seconds.
_FIRST_DELAY = 0.02
_MAX_DELAY = 20.0
#: A search misses a successor whose process forks and exits meanwhile, as a daemon's does up to twice.
_SEARCHES = 3


class Takeovers:
    def __init__(
        self,
        context: SupervisorContext,
        worker_fds: WorkerFds,
        orphanage: Orphanage,
        kernel_listeners: KernelListenerHooks,
        shutdown: Shutdown,
    ) -> None:
        self._shutdown = shutdown
        self._run_dir = context.run_dir
        self._registry = context.registry
        self._loop = context.loop
        self._children = context.children
        self._workers = context.roles.workers
        self._worker_fds = worker_fds
        self._orphans = orphanage
        self._kernel_listeners = kernel_listeners
        self._timer = Timer(context.loop, self._poll)
        self._delay = _FIRST_DELAY
        self._serials = itertools.count(time.monotonic_ns())

    def resume(self) -> None:
        self._orphans.resume()
        self._poll_soon()

    def on_attach(self, entry: ProgramEntry) -> None:
        """Give a new program the orphans that it has inherited. Call this before its worker learns of it."""
        if self._orphans.rows:
            self._place_orphans([entry])
            self._poll_soon()

    def on_exit(self, ended: Sequence[ProgramEntry]) -> None:
        """Pass on the listeners that have outlived these programs. Call this before their rows are deleted."""
        if self._shutdown.is_run_dir_lost:  # the table at its path may be another switch's
            return
        with self._table() as table:
            owners = {row: entry for entry in ended for row in table.services(entry.number, TCP)}
            hooks = next((entry.fds["hooks"] for entry in ended if entry.fds.get("hooks")), [])
            inodes = listener_sockets.inodes(list(owners), self._kernel_listeners, hooks)
            rows = [row for row in owners if row.cookie in inodes]
            # Usually the process is just closing them, so only possible successors are searched now. But the accept()
            # of a listener with hooks is not trapped, so a program of another identity must be found at once.
            entries = self._registry.attached() if hooks else self._possible_successors(rows)
            for _ in range(_SEARCHES):
                holders = listener_sockets.holders([inodes[row.cookie] for row in rows], entries)
                for row in rows.copy():
                    if self._settle(row, holders[inodes[row.cookie]], table, partial(self._move, table, owners[row])):
                        rows.remove(row)
                entries = self._possible_successors(rows)
            for row in rows:
                self._orphans.add(row, self._worker_fds.items(owners[row].worker, self._keys(row)), hooks)
                self._poll_soon()

    def on_drain(self, drained: Sequence[ProgramEntry]) -> None:
        """Pass on the listeners that these programs share with others, so that their drain does not close them."""
        numbers = {entry.number for entry in drained}
        others = [entry for entry in self._registry.attached() if entry.number not in numbers]
        for entry in drained:
            self._hand_over(entry, others)

    def on_claim(self, entry: ProgramEntry) -> None:
        """Give a program those listeners of older programs, and those orphans, that it has."""
        self._place_orphans([entry])
        for other in self._registry.sharing(entry.identity.vip):
            if other.number < entry.number:
                self._hand_over(other, [entry])

    def _hand_over(self, owner: ProgramEntry, others: Sequence[ProgramEntry]) -> None:
        """Move the listeners of a running program to those of `others` that have them, and publish them alike."""
        if not (others := [entry for entry in others if entry.identity.vip == owner.identity.vip]):
            return
        if self._shutdown.is_run_dir_lost:
            return
        with self._table() as table:
            others = [entry for entry in others if DRAIN not in table.marks.of(entry.number)]
            rows = table.services(owner.number, TCP)
            inodes = listener_sockets.inodes(rows, self._kernel_listeners, owner.fds.get("hooks", ()))
            holders = listener_sockets.holders(inodes.values(), others)
            for row in rows:
                ports, found = owner.options.host_ports(row.port), holders.get(inodes.get(row.cookie, 0), [])
                found = [holder for holder in found if holder.entry.options.host_ports(row.port) >= ports]
                _give_to_one(row, found, table, partial(self._move, table, owner))

    def _possible_successors(self, rows: Sequence[Service]) -> list[ProgramEntry]:
        return [entry for entry in self._registry.attached() if any(may_take_over(entry.identity, row) for row in rows)]

    def _settle(
        self, row: Service, holders: list[Holder], table: Table, give: Callable[[Service, Holder], None]
    ) -> bool:
        """Give a listener whose program has exited to a successor, or shut it down. Return False if nobody has it."""
        holders = [holder for holder in holders if not published_ports.has_exited(holder.entry)]
        if _choose(row, holders, table):
            return _give_to_one(row, holders, table, give)
        try:
            if holders:
                _revoke(row, holders[0])
        except ProcessLookupError:  # the holder has closed it meanwhile
            return False
        return bool(holders)

    def _keys(self, row: Service) -> list[str]:
        """Return the keys under which a worker stores a listener's descriptors."""
        return [reserved_ports.key_of(row.cookie), *self._kernel_listeners.stored_keys(row.cookie)]

    def _move(self, table: Table, owner: ProgramEntry, row: Service, holder: Holder) -> None:
        moved = self._put_row(table, row, holder, owner.options.listener_transport)
        if moved.vip != row.vip:
            table.delete_services([row])
        self._children.send(self._workers[owner.worker], messages.ReleaseListener(row.cookie))
        self._deliver(holder.entry, row.cookie, self._worker_fds.remove(owner.worker, self._keys(row)))

    def _put_row(self, table: Table, row: Service, holder: Holder, previous_transport: str) -> Service:
        successor = holder.entry
        if row.transport == KERNEL_LISTENER:
            self._kernel_listeners.assign_listener(holder, row.instance)
            self._assign_connections(row.program, successor, _FIRST_DELAY)
        moved = _row_of(successor, row, previous_transport)
        table.put_service(moved, takes_over=True)
        log.debug("program %d takes over port %d from program %d", successor.number, row.port, row.program)
        return moved

    def _assign_connections(self, previous: int, successor: ProgramEntry, delay: float) -> None:
        """Make `ps --connections` and `--cut` see whose the connections are, as soon as they have left the queue."""
        with suppress(OSError):
            if successor.fds and self._kernel_listeners.assign_connections(previous, successor):
                again = partial(self._assign_connections, previous, successor, min(2 * delay, _MAX_DELAY))
                self._loop.call_later(delay, again)

    def _deliver(self, successor: ProgramEntry, cookie: int, items: dict[str, list[int]]) -> None:
        """Store a listener's descriptors, and notify the successor's worker. One that is restarting needs no notice."""
        worker, number = self._workers[successor.worker], successor.number
        for key, fds in items.items():
            self._worker_fds.store(successor.worker, key, number, fds)
            self._children.send(worker, messages.Keep(key, fds, number), number)
        self._children.send(worker, messages.AdoptListener(number, cookie), number)

    # Orphans

    def _poll_soon(self) -> None:
        if self._orphans.rows:
            self._delay = _FIRST_DELAY
            self._timer.start(self._delay)

    def _poll(self) -> None:
        self._place_orphans(self._registry.attached())
        if self._orphans.rows:
            self._delay = min(2 * self._delay, _MAX_DELAY)
            self._timer.start(self._delay)

    def _place_orphans(self, entries: Sequence[ProgramEntry]) -> None:
        """Settle the orphans that these programs have, and forget those that are closed."""
        if not (rows := list(self._orphans.rows.values())) or self._shutdown.is_run_dir_lost:
            return
        with self._table() as table:
            inodes = listener_sockets.inodes(rows, self._kernel_listeners, self._orphans.hooks())
            holders = listener_sockets.holders(inodes.values(), entries)
            revive = partial(self._revive, table)
            for row in rows:
                if row.cookie not in inodes or self._settle(row, holders[inodes[row.cookie]], table, revive):
                    self._orphans.remove(row.cookie)

    def _revive(self, table: Table, row: Service, holder: Holder) -> None:
        """Publish an orphan as a new instance, because the previous worker may still be deleting the old one."""
        instance = instance_number(holder.entry.number, next(self._serials))
        row = replace(
            row, instance=instance, listener=listener_path(instance), real=("", 0), epoch=b"", since=time.time()
        )
        os.link(orphans.socket_path(self._run_dir.path, row.cookie), f"{self._run_dir}/{row.listener}")
        self._put_row(table, row, holder, options.AUTO)
        self._deliver(holder.entry, row.cookie, self._orphans.copy_items(row.cookie))

    @contextmanager
    def _table(self) -> Iterator[Table]:
        """Open the table. An OSError in the block is logged, because the caller must still finish its own work."""
        with closing(Table(self._run_dir.table)) as table:
            try:
                yield table
            except OSError as error:
                log.error("a listener cannot be passed to the program that has it: %s", error)


def _choose(row: Service, holders: list[Holder], table: Table) -> Holder | None:
    """Return the newest holder that may serve the listener, preferably one that is not drained."""
    suitable = (
        holder
        for holder in holders
        if may_take_over(holder.entry.identity, row)
        and (holder.entry.options.generator == options.KERNEL) == (row.transport == KERNEL_LISTENER)
    )
    return max(suitable, key=lambda it: (DRAIN not in table.marks.of(it.entry.number), it.entry.number), default=None)


def _give_to_one(row: Service, holders: list[Holder], table: Table, give: Callable[[Service, Holder], None]) -> bool:
    """Give a listener to the best holder that still has it. A process that is exiting is listed, but has lost it."""
    while successor := _choose(row, holders, table):
        with suppress(ProcessLookupError):
            give(row, successor)
            return True
        holders = [holder for holder in holders if holder is not successor]
    return False


def _revoke(row: Service, holder: Holder) -> None:
    listener_sockets.revoke(holder)
    entry = holder.entry
    log.warning(
        "the listener on port %d of program %d, which has exited, is shut down: %s (program %d) has it, but %s",
        row.port, row.program, entry.identity.label, entry.number,
        "only one of the two uses --generator kernel" if may_take_over(entry.identity, row) else "has another identity",
    )  # fmt: skip


def _row_of(successor: ProgramEntry, row: Service, previous_transport: str) -> Service:
    """Return a row with the successor's tags and options. `previous_transport` is that of the row's program."""
    identity, wanted = successor.identity, successor.options
    transport = wanted.listener_transport
    if row.transport == KERNEL_LISTENER or row.transport == options.TCP != previous_transport:  # the socket needs it
        transport = row.transport
    return replace(
        row,
        program=successor.number,
        vip=identity.vip,
        bound=identity.vip if row.bound == row.vip else row.bound,
        tags=identity.tags,
        balance=wanted.balance,
        weight=wanted.weight,
        transport=transport,
    )
