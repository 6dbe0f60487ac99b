"""A denied signal is reported.

The kernel's refusal is imitated here, and `make check WHAT=distro` tries AppArmor's own.
"""

import errno
import signal
import subprocess
import threading
from collections.abc import Iterator

import pytest

from appswitch.app.parts.process_tree import ProcessTree
from appswitch.linux.isolation import apparmor_label
from appswitch.linux.process import signalling


@pytest.fixture
def child() -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, start_new_session=True) as process:
        yield process


def deny(*_: int) -> None:
    raise OSError(errno.EACCES, "Permission denied")


@pytest.mark.parametrize("has_own_profile", [False, True])
def test_a_stop_names_the_profile_that_denies_it(
    child: subprocess.Popen[bytes], monkeypatch: pytest.MonkeyPatch, has_own_profile: bool
) -> None:
    monkeypatch.setattr(signal, "pidfd_send_signal", deny)
    monkeypatch.setattr(apparmor_label, "enforced_profile", lambda _: "server")
    monkeypatch.setattr(apparmor_label, "has_own_profile", lambda: has_own_profile)
    monkeypatch.setattr(apparmor_label, "leave_own_profile", lambda: None)
    tree = ProcessTree(child.pid, is_child=True)
    assert not tree.stop_step([], 0, 1, signal.SIGTERM)
    assert tree.stop_step([], 1, 1, signal.SIGTERM)
    assert f"SIGKILL to process {child.pid} was denied by AppArmor" in tree.failure
    assert tree.failure.endswith("its profile server")


def test_only_the_thread_that_signals_leaves_our_profile(monkeypatch: pytest.MonkeyPatch) -> None:
    threads = []
    monkeypatch.setattr(apparmor_label, "has_own_profile", lambda: True)
    monkeypatch.setattr(apparmor_label, "leave_own_profile", lambda: threads.append(threading.current_thread()))
    signalling.send(lambda _: threads.append(threading.current_thread()), 0, signal.SIGTERM)
    leaving, sending = threads
    assert leaving is sending is not threading.current_thread()
