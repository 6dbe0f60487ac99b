"""This host's TCP connections with other hosts, by whether they use the tunnel. All calls block."""

from __future__ import annotations

import glob
import socket
from collections.abc import Container
from contextlib import suppress

from appswitch.kernel import sockets as kernel_sockets
from appswitch.linux import pidfd, program_processes, sock_diag
from appswitch.model import tunnel
from appswitch.model.address import unpack
from appswitch.switch.paths import RunDir
from appswitch.switch.policy import cut_sockets
from appswitch.table.ends import REMOTE, read_ends


def reset_all_but(members: Container[str]) -> int:
    """Reset the connections to all other tunnel addresses, which would only hang. Returns how many it has not found.

    Those are on their way to a program, such as in a listener's queue.
    """
    with sock_diag.open_socket() as netlink:
        peers = {inode: unpack(address) for inode, address in sock_diag.tcp_open_to(netlink).items()}
    left = {inode for inode, address in peers.items() if tunnel.has(address) and address not in members}
    for process in program_processes.scan() if left else ():
        for inode, number in cut_sockets.socket_numbers(process.thread):
            if inode in left and (fd := pidfd.copy_of(process.thread, number)) >= 0:
                with suppress(OSError), socket.socket(fileno=fd) as sock:
                    if (peer := cut_sockets.real_peer(sock)) and unpack(peer[0]) == peers[inode]:
                        cut_sockets.end(sock, discard=False)
                        left.remove(inode)
    return len(left)


def count_clear(run_dir: RunDir) -> int:
    """How many connections between programs are older than the tunnel."""
    ends = [end for path in glob.glob(f"{glob.escape(run_dir.state)}/ends-*") for end in read_ends(path)]
    ends += [each.end for each in kernel_sockets.connections(run_dir.table)]
    with sock_diag.open_socket() as netlink:
        peers = sock_diag.tcp_peers(netlink)
    remote = {end.cookie for end in ends if end.kind == REMOTE} & peers.keys()
    return sum(not tunnel.has(unpack(peers[cookie][0])) for cookie in remote)
