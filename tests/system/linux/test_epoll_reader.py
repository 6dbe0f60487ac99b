"""The epoll reader on this kernel: its self-test, its readings while an epoll changes, and its reasons for failing."""

import errno
import os
import select
import signal
import socket
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from appswitch.cli.checks import NOTE, OK, host
from appswitch.linux.bpf import loader
from appswitch.linux.bpf.epoll_reader import bytecode, loading, offsets, self_test
from appswitch.linux.bpf.epoll_reader.reader import MAX_REGISTRATIONS, EpollReader
from appswitch.linux.process import epoll

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="the epoll reader needs root")

OUR_DATA, OTHER_DATA = (0x1111111111111111, 0x2222222222222222), 0x3333333333333333
#: The readings are repeated until they have seen the registrations change this often.
CHANGES = 30


@pytest.fixture(scope="module")
def reader() -> Iterator[EpollReader]:
    fd, reason = loading.load()
    assert reason is None
    yield EpollReader(fd)
    os.close(fd)


def test_the_caller_keeps_neither_the_parser_nor_the_assembler() -> None:
    load = "from appswitch.linux.bpf.epoll_reader import loading; assert loading.load().fd > 0"
    modules = subprocess.check_output([sys.executable, "-c", f"import sys; {load}; print(*sys.modules)"], text=True)
    assert {name.rpartition(".")[2] for name in modules.split() if "epoll_reader." in name} == {"loading"}


# Any large number passes for the size of the table, which only bounds the descriptor.
@pytest.mark.parametrize("field", [field for field in offsets.KernelOffsets._fields if field != "table_size"])
def test_the_self_test_refuses_a_wrong_offset(field: str) -> None:
    right = offsets.of_this_kernel()
    wrong = right._replace(**{field: getattr(right, field) + 8})
    with pytest.raises(self_test.ReaderUnavailable, match="fails its self-test"):
        self_test.load_for(wrong)


def test_what_cannot_be_read_gives_no_reading(reader: EpollReader) -> None:
    with socket.socket(socket.AF_UNIX) as sock, ExitStack() as stack:
        for count in range(MAX_REGISTRATIONS + 1):
            assert len(reader.read(sock.fileno()).registrations) == count
            stack.enter_context(select.epoll()).register(sock)
        assert reader.read(sock.fileno()) is None
        closed = sock.fileno()
    assert [reader.read(number) for number in (closed, 1 << 30)] == [None, None]


def change_forever(ours: int, other: int, epolls: list[select.epoll]) -> None:
    """Add, change and remove registrations of two sockets, so that each reuses the memory of the other's."""
    while True:
        for fd, data in ((ours, OUR_DATA), (other, (OTHER_DATA, OTHER_DATA))):
            for each in epolls:
                epoll.add(each.fileno(), fd, select.EPOLLIN, data[0])
                epoll.modify(each.fileno(), fd, select.EPOLLOUT, data[1])
            for each in epolls:
                each.unregister(fd)


def test_readings_beside_changes_have_only_what_the_socket_was_given(reader: EpollReader) -> None:
    with socket.socket(socket.AF_UNIX) as ours, socket.socket(socket.AF_UNIX) as other, ExitStack() as stack:
        epolls = [stack.enter_context(select.epoll()) for _ in range(2)]
        identities = {reader.read(each.fileno()).identity for each in epolls}
        if not (child := os.fork()):
            try:
                change_forever(ours.fileno(), other.fileno(), epolls)
            finally:
                os._exit(1)
        stack.callback(os.waitpid, child, 0)
        stack.callback(os.kill, child, signal.SIGKILL)
        seen, previous = Counter(), None
        while seen["changes"] < CHANGES or seen["readings"] < 20_000:
            if (reading := reader.read(ours.fileno())) is None:
                continue
            seen.update(readings=1, changes=reading.registrations != previous)
            previous = reading.registrations
            for each in previous:
                assert (each.epoll in identities, each.number, each.data in OUR_DATA) == (True, ours.fileno(), True)
                assert each.events & ~(select.EPOLLERR | select.EPOLLHUP) in (select.EPOLLIN, select.EPOLLOUT)


def test_an_item_that_names_another_file_is_not_reported() -> None:
    """A wrong offset stands in for an item whose memory was reused."""
    right = offsets.of_this_kernel()
    code = bytecode.assemble(right._replace(item_file=right.item_epoll))
    fd = self_test.load_program(code)
    try:
        with socket.socket(socket.AF_UNIX) as sock, select.epoll() as poller:
            assert EpollReader(fd).read(sock.fileno()).registrations == ()
            poller.register(sock)
            assert EpollReader(fd).read(sock.fileno()) is None
    finally:
        os.close(fd)


def refuse(*_: object, **__: object) -> int:
    raise OSError(errno.EPERM, os.strerror(errno.EPERM))


def test_doctor_says_why_there_is_no_reader(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    def finding(**status: object) -> tuple[str, str]:
        [found] = host.epolls(host.HostFacts._make([None] * len(host.HostFacts._fields))._replace(status=status))
        return found.state, f"{found.text}: {found.fix}"

    def assert_noted(text: str) -> None:
        state, said = finding()
        assert (state, text in said) == (NOTE, True), said

    assert finding()[0] == OK
    assert "is in use" in finding(epoll_reader={"in_use": True, "reason": None})[1]
    monkeypatch.setattr(loader, "load", refuse)
    assert_noted("CAP_BPF and CAP_PERFMON")
    monkeypatch.setattr(loader, "load", lambda *_, **__: os.kill(os.getpid(), signal.SIGKILL))
    assert_noted("the process that tests it was killed")
    monkeypatch.setattr(offsets, "PATH", str(tmp_path / "vmlinux"))
    assert_noted("CONFIG_DEBUG_INFO_BTF")
    (tmp_path / "vmlinux").write_bytes(bytes(100))
    assert_noted("BTF does not fit (its header is invalid)")
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    state, said = finding()
    assert (state, loading.NEEDS_ROOT in said) == (OK, True)
