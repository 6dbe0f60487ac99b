"""Probes the idle connections with a host that has returned, so that those which it no longer has are reset.

Software for localhost has no keepalive, because there a dead peer always closes. A host that has lost power, or whose
program has died during a long partition, never does. The answer to a probe comes from that host's kernel, so it is
exact for clients and servers, and whichever version its switch has.
"""

import asyncio
import time
from collections.abc import Mapping
from contextlib import suppress

from appswitch.cluster.gossip.member import Member
from appswitch.cluster.replica import Replica
from appswitch.cluster.router.connection_ends import ends_among
from appswitch.cluster.router.members import Members
from appswitch.control.paths import RunDir
from appswitch.linux.process import procfs
from appswitch.linux.sockets import sock_diag, tcp_probe
from appswitch.model.address import is_loopback, pack
from appswitch.model.cluster.failover import ReturnedHosts
from appswitch.table.connections.ends import REMOTE
from appswitch.table.connections.inventory import KernelSocketInventory

#: Seconds between looks at the members. The sockets are listed only after one has returned.
_CHECK_INTERVAL = 1.0
#: The process that has the sockets of connections whose data it copies. Old ones outlive an upgrade.
_GATEWAY_PROCESS_NAME = "appswitch-gw"


class ReturnProbes:
    """Watches for members that return, or whose router restarts, as it does after a reboot."""

    def __init__(self, run_dir: RunDir, members: Members, replica: Replica, sockets: KernelSocketInventory) -> None:
        self._run_dir = run_dir
        self._members = members
        self._replica = replica
        self._sockets = sockets
        self._returned = ReturnedHosts()

    def on_member_change(self, name: str) -> None:
        """Note that a member has joined, failed or left. It may be back before the next look at the members."""
        self._returned.forget(name)

    async def run(self) -> None:
        while True:
            await asyncio.sleep(_CHECK_INTERVAL)
            with suppress(OSError):  # no descriptor is available: the next probe is due soon
                await self._check()

    async def _check(self) -> None:
        live = {member.name: member for member in self._members.others()}
        epochs = {name: self._replica.version(name)[0] for name in live}
        if not (due := self._returned.take_due(epochs, time.monotonic())):
            return
        returned_at = {address: at for name, at in due.items() for address in self._addresses(live[name])}
        known = {address for member in (*live.values(), *self._members.gone()) for address in self._addresses(member)}
        await asyncio.to_thread(self._probe, returned_at, known, max(due.values()))

    def _addresses(self, member: Member) -> set[bytes]:
        return {pack(member.address), *(pack(address) for address, _ in self._members.addresses([member]))}

    def _probe(self, returned_at: Mapping[bytes, float], known: set[bytes], latest: float) -> None:
        """Probe the connections that have been silent since their host's return. Native programs' are left alone.

        A host with several addresses may connect from one that is not `known` as a member's.
        """
        sockets, now = sock_diag.tcp_connected(), time.monotonic()
        silent = [each for each in sockets if now - each.silence < returned_at.get(each.peer[0], latest)]
        to_returned = {each.cookie: each.inode for each in silent if each.peer[0] in returned_at}
        others = (each for each in silent if each.peer[0] not in known and not is_loopback(each.peer[0]))
        candidates = to_returned | {each.cookie: each.inode for each in others}
        ends = ends_among(self._run_dir, self._sockets, set(candidates))
        inodes = {candidates[end.cookie] for end in ends if end.kind == REMOTE or end.cookie in to_returned}
        if rest := set(to_returned.values()) - inodes:
            inodes |= rest & _gateway_sockets()
        tcp_probe.probe_all(inodes)


def _gateway_sockets() -> set[int]:
    inodes: set[int] = set()
    for pid in procfs.processes():
        if procfs.process_name(pid) == _GATEWAY_PROCESS_NAME:
            with suppress(OSError):  # it has exited, or is another user's
                inodes.update(procfs.sockets(pid).values())
    return inodes
