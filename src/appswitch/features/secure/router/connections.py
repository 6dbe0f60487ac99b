"""Finds this host's TCP connections with other hosts of a secure cluster, and resets those with removed hosts.

Connections made before the cluster became secure bypass the WireGuard tunnel, and are *cleartext*. All functions here
block.
"""

import glob
import json
from collections.abc import Collection, Container
from contextlib import suppress
from ipaddress import IPv4Network
from typing import NamedTuple

from appswitch.control.paths import RunDir
from appswitch.features.kernel.sockets import KernelSockets
from appswitch.linux import storage
from appswitch.linux.network import addresses
from appswitch.linux.process import procfs
from appswitch.linux.sockets import sock_diag, tcp_reset
from appswitch.model.address import is_loopback, unpack
from appswitch.model.secure import tunnel
from appswitch.table.connections.ends import INGRESS, REMOTE, read_ends

#: The process name of the gateway, including an old one that drains its connections after an upgrade.
_GATEWAY_PROCESS_NAME = "appswitch-gw"


class _RemoteSocket(NamedTuple):
    cookie: int
    address: str
    port: int


def reset_removed(run_dir: RunDir, members: Container[str], removed: Collection[str], network: IPv4Network) -> int:
    """Reset the connections with hosts that are no longer members. Return how many could not be found.

    Those are being passed between processes. `members` has the members' tunnel addresses. `removed` has the removed
    hosts' addresses outside the tunnel, which cleartext connections use. `network` is the tunnel's range.
    """
    peers = _remote_sockets()
    remaining = {
        inode
        for inode, peer in peers.items()
        if tunnel.is_tunnel_address(peer.address, network) and peer.address not in members
    }
    if outside := {inode: peer for inode, peer in peers.items() if peer.address in removed}:
        remaining |= _cleartext_inodes(run_dir, outside, network)
    return len(tcp_reset.reset_all(remaining))


def count_cleartext(run_dir: RunDir, network: IPv4Network) -> int:
    return len(_cleartext_inodes(run_dir, _remote_sockets(), network))


def record_gateway_connections(run_dir: RunDir, members: Container[str]) -> None:
    """Record the gateway's connections with the addresses `members` at the moment when trust is enforced.

    Later connections with them outside the tunnel count as external traffic. Raises OSError if the file is unwritable.
    """
    peers = _remote_sockets()
    inodes = set[int]()
    for pid in procfs.processes():
        if procfs.process_name(pid) == _GATEWAY_PROCESS_NAME:
            with suppress(OSError):
                inodes.update(procfs.sockets(pid).values())
    if cookies := [peer.cookie for inode, peer in peers.items() if inode in inodes and peer.address in members]:
        storage.write_atomically(_gateway_record_path(run_dir), json.dumps(cookies).encode())


def _gateway_record_path(run_dir: RunDir) -> str:
    return f"{run_dir.state}/carried-in-the-clear"


def _remote_sockets() -> dict[int, _RemoteSocket]:
    """Return the TCP connections that leave this host, by inode."""
    with sock_diag.open_socket() as netlink:
        sockets = sock_diag.tcp_open_to(netlink)
    own_addresses = {assigned.address for assigned in addresses.assigned()}
    return {
        inode: _RemoteSocket(cookie, unpack(address), port)
        for inode, (cookie, (address, port)) in sockets.items()
        if not is_loopback(address) and unpack(address) not in own_addresses
    }


def _cleartext_inodes(run_dir: RunDir, peers: dict[int, _RemoteSocket], network: IPv4Network) -> set[int]:
    """Return the inodes of the connections within the cluster that bypass the tunnel."""
    stored = [end for path in glob.glob(f"{glob.escape(run_dir.state)}/ends-*") for end in read_ends(path)]
    in_kernel = [connection.end for connection in KernelSockets().connections(run_dir.table)]
    ends = {end.cookie: end for end in stored + in_kernel}
    gateway_cookies = set[int]()
    with suppress(FileNotFoundError), open(_gateway_record_path(run_dir), "rb") as file:
        gateway_cookies.update(json.load(file))

    def is_within_cluster(peer: _RemoteSocket) -> bool:
        if (end := ends.get(peer.cookie)) is None:
            return peer.cookie in gateway_cookies
        # REMOTE is to or from another host, and INGRESS from the outside. An outside client that came through a gateway
        # host has an address of its own, which is not the socket's peer.
        by_gateway = end.kind == INGRESS and (unpack(end.peer[0]), end.peer[1]) != (peer.address, peer.port)
        return end.kind == REMOTE or by_gateway

    return {
        inode
        for inode, peer in peers.items()
        if not tunnel.is_tunnel_address(peer.address, network) and is_within_cluster(peer)
    }
