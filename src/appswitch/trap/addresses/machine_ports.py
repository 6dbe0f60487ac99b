"""Gathers the inputs of `model.routing.host_loopback`: who listens at a port of the machine, and who has bound it.

The switch itself listens on the machine for its programs, for other hosts and for its API. Those sockets are recognised
by the processes that hold them, so this module works only in a child of the supervisor.
"""

import os
from collections.abc import Callable
from contextlib import suppress

from appswitch.linux.process import procfs
from appswitch.linux.sockets import sock_diag, wrapped
from appswitch.model.address import is_loopback, unpack
from appswitch.model.apps import app_tags, focus
from appswitch.model.identity import Identity
from appswitch.model.options import forwarder_tags
from appswitch.model.options.exposure import PublishedSocket
from appswitch.model.routing.host_loopback import MACHINE, NOBODY, SWITCH, MachinePort
from appswitch.model.routing.resolve import vip_and_destination
from appswitch.table.own_ports import USED
from appswitch.table.store import Table
from appswitch.util.limits.bounded_dict import BoundedDict

_MAX_CACHED_LISTENERS = 1024


class MachinePorts:
    """One process's view of the machine's localhost.

    `is_program_listener` tells by a socket's inode whether a program listens with it, as those of the kernel generator
    do in the machine's namespace.
    """

    def __init__(self, table: Table, is_program_listener: Callable[[int], bool]) -> None:
        self._table = table
        self._is_program_listener = is_program_listener
        #: MACHINE or SWITCH, by the listener's SO_COOKIE.
        self._holders = BoundedDict[int, str](_MAX_CACHED_LISTENERS, evict_all=True)
        self._optional_places: list[PublishedSocket] = []
        self._openings_version = 0

    def lookup(self, client: Identity, destination: bytes, port: int) -> MachinePort | None:
        """Describe a destination. Return None if it is not on loopback, or if the machine cannot be inspected."""
        vip, address = vip_and_destination(client, destination)
        if not port or not is_loopback(address):
            return None
        try:
            listener = self.listener(address, port)
        except OSError:
            return None
        if listener == MACHINE and self._is_optional_port(address, port):
            listener = SWITCH  # as if the port had been free, so that another copy never answers for a test's own
        if forwarder_tags.means_machine(client, destination):
            return MachinePort(address, port, listener)
        # The rows come first, because a port is recorded as its row is deleted.
        if rows := self._table.lookup(vip, port, client=client)[0]:
            return MachinePort(address, port, listener, rows[0].label or client.label)
        use = self._table.own_ports.get(client, port)
        return MachinePort(address, port, listener, use.label if use and use.kind != USED else None)

    def listener(self, address: bytes, port: int) -> str:
        """Return who would accept a connection to this address of the machine. Raises OSError."""
        if (found := sock_diag.loopback_listener(address, port)) is None:
            return NOBODY
        if found.is_private:  # a port of `appswitch forward`
            return SWITCH
        if found.cookie not in self._holders:
            # Root's switch also holds sockets of other users, such as the backstop of a kernel generator's listener.
            is_ours = os.geteuid() in (0, found.uid) and _belongs_to_switch(found.inode)
            is_ours = is_ours or self._is_program_listener(found.inode)
            self._holders[found.cookie] = SWITCH if is_ours else MACHINE
        return self._holders[found.cookie]

    def _is_optional_port(self, address: bytes, port: int) -> bool:
        """Return whether a running application with `app_tags.OPTIONAL_PORTS` has asked for this port."""
        if (version := self._table.openings_version()) != self._openings_version:
            self._optional_places = _optional_places(self._table)
            self._openings_version = version
        return any(place.overlaps(PublishedSocket(unpack(address), port, port)) for place in self._optional_places)


def _optional_places(table: Table) -> list[PublishedSocket]:
    programs = ((record["uid"], app_tags.pairs(record["tags"])) for record in table.programs().values())
    keys = {focus.key_of(uid, tags) for uid, tags in programs if app_tags.OPTIONAL_PORTS in dict(tags)}
    copies = focus.FocusState.from_document(table.focus()).copies
    return [place for copy in copies if copy.key in keys for place in copy.places]


def _belongs_to_switch(inode: int) -> bool:
    """Return whether the supervisor, which is our parent, or one of its children has this socket. Raises OSError."""
    supervisor = os.getppid()
    if inode in wrapped.sockets_of(supervisor):  # while a worker restarts, only wrappers hold its ports
        return True
    for pid in procfs.processes():
        with suppress(FileNotFoundError, ProcessLookupError, PermissionError):  # it has exited, or is another user's
            if procfs.stat_numbers(pid, procfs.STAT_PARENT) == [supervisor] and inode in procfs.sockets(pid).values():
                return True
    return False
