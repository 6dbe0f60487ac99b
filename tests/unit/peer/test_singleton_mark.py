"""A singleton's mark is found on the socket that was marked, and on no other."""

import os
import socket

import pytest

from appswitch.peer import singleton_mark

LABEL = "shop/db"


@pytest.fixture
def sockets():
    with socket.socket() as first, socket.socket() as second:
        for sock in (first, second):
            os.utime(sock.fileno(), (0, 0))
        yield first, second


def marked_among(sockets, label=LABEL):
    by_inode = {os.fstat(sock.fileno()).st_ino: sock for sock in sockets}
    return [by_inode[inode] for inode in singleton_mark.find(by_inode, [label])]


def test_a_mark_is_found_by_its_label(sockets):
    singleton_mark.put(sockets[0].fileno(), LABEL)
    assert marked_among(sockets) == [sockets[0]]
    assert marked_among(sockets, "shop/queue") == []


def test_a_socket_that_inherits_the_times_of_a_marked_one_has_no_mark(sockets):
    marked, successor = sockets
    singleton_mark.put(marked.fileno(), LABEL)
    status = os.fstat(marked.fileno())
    os.utime(successor.fileno(), ns=(status.st_atime_ns, status.st_mtime_ns))  # as if it had reused that memory
    assert marked_among(sockets) == [marked]
