"""This host's TCP connections with other hosts, by whether they use the tunnel. All calls block."""

from __future__ import annotations

import glob
import os
from collections.abc import Collection, Container
from contextlib import suppress

from appswitch.kernel import sockets as kernel_sockets
from appswitch.linux import libc, pidfd, procfs, program_processes, sock_diag
from appswitch.model import tunnel
from appswitch.model.address import is_loopback, unpack
from appswitch.switch.paths import RunDir
from appswitch.table.ends import REMOTE, read_ends

_UNSPEC = bytes(16)
#: The name of the gateway process, also of one that finishes its connections after an upgrade.
_GATEWAY = "appswitch-gw"


def reset_removed(run_dir: RunDir, members: Container[str], removed: Collection[str]) -> int:
    """Reset the connections with hosts that are no members. Returns how many it has not found.

    Those are on their way from one process to another. `members`: tunnel addresses. `removed`: addresses outside the
    tunnel, to which connections from before a conversion lead.
    """
    peers = _peers()
    left = {inode for inode, (_, address) in peers.items() if tunnel.has(address) and address not in members}
    if removed:
        left |= {inode for inode in _clear(run_dir, peers, removed) if peers[inode][1] in removed}
    for pid in procfs.processes() if left else ():
        with suppress(OSError):  # it has ended
            thread = process.thread if (process := program_processes.find(pid)) else pid
            for number, inode in procfs.sockets(thread).items():
                if inode in left and _reset(thread, number, inode):
                    left.remove(inode)
    return len(left)


def _reset(tid: int, number: int, inode: int) -> bool:
    if (fd := pidfd.copy_of(tid, number)) < 0:
        return False
    try:
        return os.fstat(fd).st_ino == inode and libc.call("connect", fd, _UNSPEC, len(_UNSPEC)) == 0
    finally:
        os.close(fd)


def count_clear(run_dir: RunDir, members: Container[str]) -> int:
    """How many connections with other hosts do not use the tunnel. `members`: their addresses outside it."""
    return len(_clear(run_dir, _peers(), members))


def _peers() -> dict[int, tuple[int, str]]:
    """The cookie and the peer's address of each connection that leaves this host, by inode."""
    with sock_diag.open_socket() as netlink:
        found = sock_diag.tcp_open_to(netlink)
    return {inode: (cookie, unpack(peer)) for inode, (cookie, peer) in found.items() if not is_loopback(peer)}


def _clear(run_dir: RunDir, peers: dict[int, tuple[int, str]], hosts: Container[str]) -> set[int]:
    """The inodes of the programs' connections outside the tunnel, and of the gateway's with these hosts."""
    ends = [end for path in glob.glob(f"{glob.escape(run_dir.state)}/ends-*") for end in read_ends(path)]
    ends += [each.end for each in kernel_sockets.connections(run_dir.table)]
    remote, carried = {end.cookie for end in ends if end.kind == REMOTE}, _of_gateways()
    return {
        inode
        for inode, (cookie, address) in peers.items()
        if not tunnel.has(address) and (cookie in remote or (inode in carried and address in hosts))
    }


def _of_gateways() -> set[int]:
    found: set[int] = set()
    for pid in procfs.processes():
        with suppress(OSError), open(f"/proc/{pid}/comm", "rb") as name:
            if name.read().strip() == _GATEWAY.encode():
                found.update(procfs.sockets(pid).values())
    return found
