"""A large process's epolls are found without a scan where that is certain, and with one in every other case."""

import errno
import fcntl
import gc
import os
import select
import socket
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from types import SimpleNamespace as Stub

import pytest

from appswitch.linux.process import epoll_marks, procfs
from appswitch.trap.inspection import epolls


class Process:
    """This process in the role of a program. `scans` counts the scans, and `searches` those of other processes."""

    def __init__(self, stack, monkeypatch):
        self.keep, self.scans, self.searches, self.others = stack.enter_context, 0, 0, []
        self.epolls, links = epolls.Epolls(int, procfs.open_fdinfo), procfs.links

        def scan(pid):
            self.scans += pid == os.getpid()
            return links(pid)

        def other_processes(*_):
            self.searches += 1
            return self.others

        monkeypatch.setattr(epolls, "MANY_DESCRIPTORS", 0)
        monkeypatch.setattr(procfs, "links", scan)
        monkeypatch.setattr(epolls.Epolls, "_other_processes", other_processes)

    def create(self, tid=None):
        self.epolls.on_create(tid or os.getpid())
        return self.keep(select.epoll())

    def move(self, epoll):
        """Give an epoll a number far from the next socket's."""
        with epoll:
            return self.keep(select.epoll.fromfd(fcntl.fcntl(epoll, fcntl.F_DUPFD_CLOEXEC, epoll.fileno() + 100)))

    def holders(self, sock):
        return self.epolls.containing(Stub(tid=os.getpid()), sock.fileno(), sock.fileno())

    def scans_to_find(self, epoll):
        """Check that a registration in this epoll is found, and return how many scans that took."""
        before = self.scans
        with socket.socket() as sock:
            epoll.register(sock)
            assert self.holders(sock) == [(os.getpid(), epoll.fileno())]
        return self.scans - before


@pytest.fixture
def process(monkeypatch):
    gc.collect()
    with ExitStack() as stack:
        highest = max(procfs.links(os.getpid()))
        while stack.enter_context(socket.socket()).fileno() < highest:
            pass  # fills the gaps that earlier tests have left
        made = Process(stack, monkeypatch)
        made.first = made.create()
        assert made.scans_to_find(made.first) == 1
        yield made


def test_new_and_closed_epolls_need_no_scan(process):
    for _ in range(3):
        with process.create() as new:
            assert process.scans_to_find(new) == 0
        assert process.scans_to_find(process.first) == 0
    assert not process.searches


def test_the_search_is_wider_with_more_epolls(process):
    for _ in range(20):
        process.create()
    assert process.scans_to_find(process.first) == 0
    assert process.scans_to_find(process.move(process.create())) == 0


def test_a_moved_epoll_is_found_although_a_new_one_has_its_number(process):
    moved = process.move(process.first)
    process.create()
    assert process.scans_to_find(moved) == 1
    assert process.scans_to_find(process.create()) == 0


def test_a_duplicate_does_not_count_as_the_new_epoll(process):
    far = process.move(process.create())
    process.keep(select.epoll.fromfd(os.dup(process.first.fileno())))
    assert process.scans_to_find(far) == 1


def test_an_epoll_that_was_never_seen_causes_a_scan_but_no_search_for_destroyed_ones(process):
    process.create().close()
    far = process.move(process.create())
    process.first.close()
    assert (process.scans_to_find(far), process.searches) == (1, 0)


def test_a_closed_epoll_is_found_in_the_process_that_still_has_it(process):
    number = process.first.fileno()
    child = process.keep(subprocess.Popen(["cat"], stdin=subprocess.PIPE, pass_fds=[number]))
    process.others.append(child.pid)
    with socket.socket() as sock:
        process.first.register(sock)
        process.first.close()
        assert process.holders(sock) == [(child.pid, number)]


def test_an_epoll_that_appears_after_a_scan_does_not_count_as_a_later_one(process, monkeypatch):
    monkeypatch.setattr(epolls, "_may_be_creating", lambda tid: True)
    process.epolls.on_create(1)
    assert process.scans_to_find(process.first) == 1
    process.keep(select.epoll())  # only now does the kernel execute that thread's call
    assert process.scans_to_find(process.move(process.create())) == 1


def test_a_thread_finds_its_epoll_although_another_scanned_too_early(monkeypatch):
    program, main = epolls.Epolls(lambda _: os.getpid(), procfs.open_fdinfo), os.getpid()
    monkeypatch.setattr(epolls, "MANY_DESCRIPTORS", 1 << 20)
    program.on_create(main)
    with socket.socket() as sock, ThreadPoolExecutor(1) as pool:
        other = pool.submit(threading.get_native_id).result()
        assert program.containing(Stub(tid=other), sock.fileno(), sock.fileno()) == []
        with select.epoll() as late:
            late.register(sock)
            assert program.containing(Stub(tid=main), sock.fileno(), sock.fileno()) == [(main, late.fileno())]


def test_a_kernel_without_marks_gets_scans(process, monkeypatch):
    def refuse(*_):
        raise OSError(errno.EINVAL, "before Linux 6.6")

    monkeypatch.setattr(epoll_marks, "_lock", refuse)
    assert [process.scans_to_find(process.create()) for _ in range(2)] == [1, 1]


def test_no_other_file_is_marked(tmp_path):
    with (
        open(os.pidfd_open(os.getpid())) as pidfd,
        (tmp_path / "file").open("w+") as file,
        pytest.raises(FileNotFoundError),
    ):
        epoll_marks.mark(pidfd.fileno(), file.fileno())
