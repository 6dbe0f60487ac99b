"""This host's TCP connections with other hosts, by whether they use the tunnel. All calls block."""

from __future__ import annotations

import glob
import os
from collections.abc import Container
from contextlib import suppress

from appswitch.kernel import sockets as kernel_sockets
from appswitch.linux import libc, pidfd, procfs, program_processes, sock_diag
from appswitch.model import tunnel
from appswitch.model.address import unpack
from appswitch.switch.paths import RunDir
from appswitch.table.ends import REMOTE, read_ends

_UNSPEC = bytes(16)


def reset_all_but(members: Container[str]) -> int:
    """Reset the connections to all other tunnel addresses, which would only hang. Returns how many it has not found.

    Those are on their way to a program, such as in a listener's queue.
    """
    with sock_diag.open_socket() as netlink:
        peers = {inode: unpack(address) for inode, address in sock_diag.tcp_open_to(netlink).items()}
    left = {inode for inode, address in peers.items() if tunnel.has(address) and address not in members}
    for process in program_processes.scan() if left else ():
        with suppress(OSError):  # it has ended
            for number, inode in procfs.sockets(process.thread).items():
                if inode in left and _reset(process.thread, number, inode):
                    left.remove(inode)
    return len(left)


def _reset(tid: int, number: int, inode: int) -> bool:
    if (fd := pidfd.copy_of(tid, number)) < 0:
        return False
    try:
        return os.fstat(fd).st_ino == inode and libc.call("connect", fd, _UNSPEC, len(_UNSPEC)) == 0
    finally:
        os.close(fd)


def count_clear(run_dir: RunDir) -> int:
    """How many connections between programs are older than the tunnel."""
    ends = [end for path in glob.glob(f"{glob.escape(run_dir.state)}/ends-*") for end in read_ends(path)]
    ends += [each.end for each in kernel_sockets.connections(run_dir.table)]
    with sock_diag.open_socket() as netlink:
        peers = sock_diag.tcp_peers(netlink)
    remote = {end.cookie for end in ends if end.kind == REMOTE} & peers.keys()
    return sum(not tunnel.has(unpack(peers[cookie][0])) for cookie in remote)
