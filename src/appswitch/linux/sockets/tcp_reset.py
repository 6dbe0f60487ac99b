"""Resets TCP connections that other processes hold."""

from collections.abc import Collection

from appswitch.linux import libc
from appswitch.linux.sockets import foreign_sockets

_AF_UNSPEC_ADDRESS = bytes(16)  # connecting a TCP socket to it resets its connection


def reset_all(inodes: Collection[int]) -> set[int]:
    """Reset the sockets with these inodes, and return those that were not found. This blocks while it searches."""
    return foreign_sockets.for_each(inodes, _reset)


def _reset(_inode: int, fd: int) -> None:
    libc.call("connect", fd, _AF_UNSPEC_ADDRESS, len(_AF_UNSPEC_ADDRESS))
