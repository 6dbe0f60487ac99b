"""Tells the router which sockets of the host belong to programs."""

import glob

from appswitch.control.paths import RunDir
from appswitch.table.connections.ends import SocketRecord, read_ends_among
from appswitch.table.connections.inventory import KernelSocketInventory


def ends_among(run_dir: RunDir, sockets: KernelSocketInventory, cookies: set[int]) -> list[SocketRecord]:
    """Return the ends of those sockets with these cookies that programs have."""
    if not cookies:
        return []
    paths = glob.glob(f"{glob.escape(run_dir.state)}/ends-*")
    stored = [end for path in paths for end in read_ends_among(path, cookies)]
    in_kernel = (connection.end for connection in sockets.connections(run_dir.table))
    return stored + [end for end in in_kernel if end.cookie in cookies]
