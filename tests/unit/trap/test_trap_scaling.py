"""Work that is not part of every call stays in proportion: sweeps, searches for old sockets, and rebuilt caches."""

import os
import select
import socket
import subprocess
from contextlib import ExitStack
from types import SimpleNamespace as Stub

import pytest

from appswitch.features.apps.worker.opened_targets import OpenedTargets
from appswitch.linux.process import epoll, namespace_processes, procfs
from appswitch.linux.sockets import sock_diag
from appswitch.model.address import LOOPBACK4
from appswitch.model.apps.focus import FocusState
from appswitch.model.apps.url_names import NameOwner
from appswitch.model.options.exposure import PublishedSocket
from appswitch.table.connections.end_index import ENTRIES, EndIndex
from appswitch.table.connections.ends import EGRESS, SocketRecord, SocketRecords
from appswitch.table.store import Table
from appswitch.trap.inbound.published_arrivals import PublishedPort, PublishedPorts
from appswitch.trap.inspection.epolls import Epolls
from appswitch.trap.inspection.live_ends import MIN_NEW_ENDS, LiveEnds


def end(cookie, program=1):
    return SocketRecord(cookie, program, EGRESS, socket.AF_INET, True, (LOOPBACK4, 1), (LOOPBACK4, 2))


def calls_of(monkeypatch, owner, name):
    """Return a list that gets the arguments of each call of a function."""
    calls, function = [], getattr(owner, name)
    monkeypatch.setattr(owner, name, lambda *arguments: calls.append(arguments) or function(*arguments))
    return calls


def test_one_scan_finds_all_old_ends_and_new_ones_need_none(tmp_path, monkeypatch):
    scans = calls_of(monkeypatch, EndIndex, "_scan")
    ours, theirs = (SocketRecords(f"{tmp_path}/ends-{worker}", worker, set) for worker in (0, 3))
    assert ours.find(1) is None
    for cookie in range(1, 10):
        theirs.add(end(cookie))
        assert ours.find(cookie) == end(cookie)
        assert ours.find(cookie + ENTRIES) is None
    assert len(scans) == 0
    for cookie in range(1, 10):
        theirs.add(end(cookie + ENTRIES))
    theirs.forget(9)
    assert [ours.find(cookie) for cookie in range(1, 10)] == [*map(end, range(1, 9)), None]
    assert len(scans) == 2  # one more for the socket that is gone


def test_sweeps_get_rarer_as_other_workers_have_more_sockets(tmp_path):
    others, sweeps = set(range(1 << 20, (1 << 20) + 60_000)), []
    ends = SocketRecords(f"{tmp_path}/ends-0", 0, lambda: sweeps.append(1) or others)
    for cookie in range(1, 50_000):
        ends.add(end(cookie))
    assert len(sweeps) <= 4  # and not one for every 4,096
    assert len(ends) - ends.spare_slots <= 4096  # or the worker would be replaced to free their memory


def test_a_sweep_lists_only_the_busy_containers_and_one_more(monkeypatch):
    listed = []
    monkeypatch.setattr(sock_diag, "tcp_cookies", lambda diag: listed.append(diag) or set())
    programs = {n: Stub(identity=Stub(vip=n), container=Stub(), network=Stub(cookie=n, diag=n)) for n in range(1, 100)}
    ends = [*(end(n, n) for n in programs), *(end(1000 + n, 50) for n in range(MIN_NEW_ENDS))]
    live = LiveEnds(None, "host", programs, Stub(untracked=())).cookies(ends)
    assert listed == ["host", 1, 50]
    assert live == programs.keys() - {1, 50}


def test_a_larger_epoll_is_read_less_often(monkeypatch):
    reads, call, epolls = calls_of(monkeypatch, epoll, "items"), Stub(tid=os.getpid()), Epolls(int, procfs.open_fdinfo)
    epolls.on_create()
    with ExitStack() as stack:
        large, sock = stack.enter_context(select.epoll()), stack.enter_context(socket.socket())
        for each in (sock, *(stack.enter_context(socket.socket()) for _ in range(600))):
            large.register(each)
        monkeypatch.setattr(Epolls, "containing", lambda *_, **__: [(call.tid, large.fileno())])
        for _ in range(600):
            for copy, _item in epolls.movable(call, sock.fileno(), sock.fileno()) or ():
                os.close(copy)
    assert len(reads) == 1


def test_moves_list_an_epoll_through_one_file(monkeypatch):
    """A new file would make the kernel list a large epoll several times."""
    reads, call = calls_of(monkeypatch, epoll, "registration"), Stub(tid=os.getpid())
    with select.epoll() as poller, socket.socket() as sock, open(f"/proc/self/fdinfo/{poller.fileno()}") as kept:
        epolls = Epolls(int, lambda *_: kept.fileno())
        epolls.on_create()
        monkeypatch.setattr(Epolls, "containing", lambda *_: [(call.tid, poller.fileno())])
        for _ in range(2):
            epolls.move(call, sock.fileno(), sock.fileno(), sock.fileno())
        assert reads == [(kept.fileno(), sock.fileno())] * 2


def test_a_registration_is_found_at_the_end_of_a_long_list():
    with ExitStack() as stack:
        large = stack.enter_context(select.epoll())
        for _ in range(900):
            large.register(stack.enter_context(socket.socket()), select.EPOLLIN)
        fdinfo = stack.enter_context(open(f"/proc/self/fdinfo/{large.fileno()}", "rb"))
        text = fdinfo.read()
        last = int(text.splitlines()[-1].split()[1])
        (events, _), length = epoll.registration(fdinfo.fileno(), last)
    assert events & select.EPOLLIN
    assert length == len(text) > 1 << 16


def test_opened_ports_are_read_again_only_for_programs_that_have_one(tmp_path, monkeypatch):
    table, reads = Table(str(tmp_path / "table")), calls_of(monkeypatch, Table, "programs")
    targets = OpenedTargets(table)
    record = {"name": "web", "vip": "10.0.0.1", "uid": 0, "pid": 1, "tags": [], "options": {}}
    assert not targets.urls(8000, int)
    table.put_program(1, record)
    assert not targets.urls(8000, int)
    assert len(reads) == 1
    table.put_program(2, record | {"options": {"open": [[8000, 80]]}})
    table.set_focus(FocusState(running=[NameOwner("web", 0)]).document())
    assert targets.urls(8000, int)
    table.delete_program(2)
    assert not targets.urls(8000, int)
    table.close()


def test_a_new_listener_examines_only_its_own_published_ports():
    class Address(bytes):
        __hash__ = bytes.__hash__

        def __eq__(self, other):
            pytest.fail("another service's port was examined")

    ports, worker = PublishedPorts(Stub()), Stub(events=Stub(now=float), handle_fd_shortage=None, programs={})
    with socket.socket() as sock:
        ports._add(worker, PublishedPort(PublishedSocket("127.0.0.1", 80, 80), Address(b"other"), sock, 0))
        ports.changed(worker, Stub(vip=b"ours", port=80, program=1))


def test_new_processes_of_a_namespace_are_found_without_listing_all(monkeypatch):
    namespace, listings = procfs.network_namespace(os.getpid()), calls_of(monkeypatch, procfs, "processes")

    def finds_child_cheaply():
        assert os.getpid() in namespace_processes.of(namespace)
        listings.clear()
        with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
            assert child.pid in namespace_processes.of(namespace)
        assert child.pid not in namespace_processes.of(namespace)
        return not listings

    assert any(finds_child_cheaply() for _ in range(10))  # a burst of forks elsewhere makes it list all
