"""The interface by which the kernel generator lists the programs' sockets that no worker has recorded.

Workers record each connection in the `ends-*` files. With `--generator kernel`, BPF programs connect a socket, and only
the kernel knows it. Whatever lists or closes connections therefore asks the inventory too.
"""

from typing import NamedTuple

from appswitch.table.connections.ends import SocketRecord


class KernelConnection(NamedTuple):
    """One side of a connection. `has_queued_data` means that it is not accepted yet, and its client has sent data."""

    end: SocketRecord
    transport: str
    has_queued_data: bool


class KernelSocketInventory:
    """Lists the TCP sockets that only the kernel knows. Without that feature, there are none."""

    def connections(self, table_directory: str) -> list[KernelConnection]:
        """Return the connections that are open, or waiting in an accept queue. Raises OSError on failure."""
        return []

    def listener_inodes(self, table_directory: str) -> dict[tuple[int, bytes, int], list[int]]:
        """Return the inodes of the listeners, by program, address and port. Raises OSError on failure."""
        return {}

    def is_listener(self, table_directory: str, inode: int) -> bool:
        """Return whether a socket of the machine is one of those listeners. Raises OSError on failure."""
        return any(inode in inodes for inodes in self.listener_inodes(table_directory).values())
