"""A function's result comes back from a forked child, or the caller learns why it does not."""

import os
import signal

import pytest

from appswitch.linux.process import child, procfs
from appswitch.linux.process.child import ChildFailed, ChildResult


def own_pid():
    return ChildResult(b"%d" % os.getpid())


@pytest.mark.parametrize("size", [0, 1, 3_000_000])
def test_data_and_descriptors_arrive(size):
    data = bytes(range(256)) * (size // 256) + bytes(size % 256)

    def work():
        readable, writable = os.pipe()
        os.write(writable, b"from the child")
        return ChildResult(data, [readable])

    result = child.run("the test", work)
    [fd] = result.fds
    with open(fd, "rb") as pipe:
        assert (result.data, os.get_inheritable(fd), pipe.read()) == (data, False, b"from the child")


@pytest.mark.parametrize("handler", [signal.SIG_DFL, signal.SIG_IGN])
def test_no_process_and_no_descriptor_is_left(handler):
    before, old_handler = set(procfs.descriptors("self")), signal.signal(signal.SIGCHLD, handler)
    try:
        pid = int(child.run("the test", own_pid).data)
    finally:
        signal.signal(signal.SIGCHLD, old_handler)
    with pytest.raises(ChildProcessError):
        os.waitpid(pid, os.WNOHANG)
    assert set(procfs.descriptors("self")) == before


def test_an_exception_is_described_and_a_kill_is_not():
    with pytest.raises(ChildFailed, match=r"^the test failed unexpectedly \(ZeroDivisionError at test_child"):
        child.run("the test", lambda: 1 / 0)
    with pytest.raises(ChildFailed, match=r"^$"):
        child.run("the test", lambda: os.kill(os.getpid(), signal.SIGKILL))


def test_a_child_that_hangs_is_killed():
    readable, writable = os.pipe()

    def hang():
        os.write(writable, b"%d" % os.getpid())
        signal.pause()

    with open(readable, "rb", buffering=0) as pipe, open(writable, "wb"):
        wait = child.start("the test", hang, timeout=0.01)
        pid = int(pipe.read(20))
        with pytest.raises(TimeoutError):
            wait()
    assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == -signal.SIGKILL


@pytest.mark.security
@pytest.mark.parametrize("with_stdin", [False, True])
def test_the_child_keeps_only_the_listed_descriptors(with_stdin):
    def open_files():
        links = {fd: f"/proc/self/fd/{fd}" for fd in procfs.descriptors("self")}
        return ChildResult(repr(sorted(fd for fd, link in links.items() if os.path.lexists(link))).encode())

    with open(os.devnull) as kept, open(os.devnull) as other:
        keep = [0, kept.fileno()] if with_stdin else [kept.fileno()]
        remaining = set(eval(child.run("the test", open_files, keep=keep).data))
        assert (other.fileno() in remaining, len(remaining - set(keep))) == (False, 1)  # the channel for the result
        assert remaining > set(keep)
