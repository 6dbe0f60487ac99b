"""The readers of /proc, on real processes."""

import fcntl
import os
import subprocess
from collections.abc import Iterator

import pytest

from appswitch.linux.libc import closing_fd
from appswitch.linux.network import proc_net
from appswitch.linux.process import procfs

_NO_PROCESS = 2**22 + 1  # above PID_MAX_LIMIT


@pytest.fixture
def child() -> Iterator[int]:
    """The pid of a `cat` that has started and waits for input."""
    pipe = subprocess.PIPE
    with subprocess.Popen([b"\xff cat", "-"], executable="/bin/cat", env={"A": "b=c"}, stdin=pipe, stdout=pipe) as cat:
        assert cat.stdin
        assert cat.stdout
        os.write(cat.stdin.fileno(), b"x")
        assert cat.stdout.read(1) == b"x"
        yield cat.pid


def test_a_process_is_described(child: int) -> None:
    assert procfs.process_name(child) == "cat"
    assert list(map(os.fsencode, procfs.arguments(child))) == [b"\xff cat", b"-"]
    assert procfs.environment(child) == ["A=b=c"]
    assert sorted(procfs.descriptors(child)) == [0, 1, 2]
    assert procfs.parent(child) == os.getpid()
    assert any(child in procfs.children(tid) for tid in procfs.threads(os.getpid()))


def test_a_network_namespace_is_described(child: int) -> None:
    assert procfs.has_device(child, "lo")
    assert not procfs.has_device(child, "missing0")
    assert proc_net.has_address(child, "127.0.0.1")
    assert not proc_net.has_address(child, "203.0.113.77")
    assert not proc_net.has_address(child, "2001:db8::77")


def test_a_process_that_has_exited_has_nothing() -> None:
    assert procfs.process_name(_NO_PROCESS) == ""
    assert procfs.parent(_NO_PROCESS) is None
    assert procfs.children(_NO_PROCESS) == []
    assert procfs.login_uid(_NO_PROCESS) is None
    assert not procfs.has_seccomp_filter(_NO_PROCESS)
    assert not proc_net.has_address(_NO_PROCESS, "127.0.0.1")
    with pytest.raises(FileNotFoundError):
        proc_net.has_default_route(_NO_PROCESS)


def test_the_boot_id_is_a_uuid() -> None:
    assert len(procfs.boot_id()) == 36


def test_low_descriptors_are_those_below_the_end() -> None:
    with open(os.devnull) as file, closing_fd(fcntl.fcntl(file, fcntl.F_DUPFD, 900)) as high:
        assert {file.fileno(), high} & procfs.low_descriptors(os.getpid(), high) == {file.fileno()}
        assert high in procfs.low_descriptors(os.getpid(), high + 1)
