"""This host's TCP connections with other hosts, by whether they use the tunnel. All calls block."""

from __future__ import annotations

import glob
import json
import os
from collections.abc import Collection, Container
from contextlib import suppress
from typing import NamedTuple

from appswitch.control.paths import RunDir
from appswitch.kernel import sockets as kernel_sockets
from appswitch.linux import addresses, libc, pidfd, procfs, program_processes, sock_diag, storage
from appswitch.model import tunnel
from appswitch.model.address import is_loopback, unpack
from appswitch.table.ends import INGRESS, REMOTE, read_ends

_UNSPEC = bytes(16)
#: The name of the gateway process, also of one that finishes its connections after an upgrade.
_GATEWAY = b"appswitch-gw"


class _Peer(NamedTuple):
    cookie: int
    address: str
    port: int


def reset_removed(run_dir: RunDir, members: Container[str], removed: Collection[str]) -> int:
    """Reset the connections with hosts that are no members. Returns how many it has not found.

    Those are on their way from one process to another. `members`: tunnel addresses. `removed`: addresses outside the
    tunnel, to which connections from before a conversion lead.
    """
    peers = _peers()
    left = {
        inode for inode, peer in peers.items() if tunnel.is_tunnel_address(peer.address) and peer.address not in members
    }
    if outside := {inode: peer for inode, peer in peers.items() if peer.address in removed}:
        left |= _clear(run_dir, outside)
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


def count_clear(run_dir: RunDir) -> int:
    """How many connections with other hosts are older than the tunnel."""
    return len(_clear(run_dir, _peers()))


def note_carried(run_dir: RunDir, members: Container[str]) -> None:
    """Record the gateway's connections with these addresses, at the moment when trust is enforced. Raises OSError.

    Whatever it exchanges with them outside the tunnel later is outside traffic.
    """
    peers, inodes = _peers(), set[int]()
    for pid in procfs.processes():
        with suppress(OSError), open(f"/proc/{pid}/comm", "rb") as name:
            if name.read().strip() == _GATEWAY:
                inodes.update(procfs.sockets(pid).values())
    if cookies := [peer.cookie for inode, peer in peers.items() if inode in inodes and peer.address in members]:
        storage.write_atomically(_carried_path(run_dir), json.dumps(cookies).encode())


def _carried_path(run_dir: RunDir) -> str:
    return f"{run_dir.state}/carried-in-the-clear"


def _peers() -> dict[int, _Peer]:
    """The connections that leave this host, by inode."""
    with sock_diag.open_socket() as netlink:
        found = sock_diag.tcp_open_to(netlink)
    own = {one.address for one in addresses.assigned()}
    return {
        inode: _Peer(cookie, unpack(address), port)
        for inode, (cookie, (address, port)) in found.items()
        if not is_loopback(address) and unpack(address) not in own
    }


def _clear(run_dir: RunDir, peers: dict[int, _Peer]) -> set[int]:
    """The inodes of the connections within the cluster that do not use the tunnel."""
    stored = [end for path in glob.glob(f"{glob.escape(run_dir.state)}/ends-*") for end in read_ends(path)]
    ends = {end.cookie: end for end in (*stored, *(each.end for each in kernel_sockets.connections(run_dir.table)))}
    carried = set[int]()
    with suppress(FileNotFoundError), open(_carried_path(run_dir), "rb") as file:
        carried.update(json.load(file))

    def is_within(peer: _Peer) -> bool:
        if (end := ends.get(peer.cookie)) is None:
            return peer.cookie in carried
        by_gateway = end.kind == INGRESS and (unpack(end.peer[0]), end.peer[1]) != (peer.address, peer.port)
        return end.kind == REMOTE or by_gateway

    return {inode for inode, peer in peers.items() if not tunnel.is_tunnel_address(peer.address) and is_within(peer)}
