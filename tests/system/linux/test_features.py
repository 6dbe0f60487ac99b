"""The kernel's features: what is found out by trying is what the kernel says, and each can be left out."""

import os
import signal
from collections.abc import Iterator

import pytest

from appswitch.linux import features
from appswitch.linux.host import probe
from appswitch.linux.isolation import landlock
from appswitch.linux.process import pidfd
from appswitch.linux.syscalls import seccomp


@pytest.fixture(autouse=True)
def _afterwards_all_again() -> Iterator[None]:
    yield
    features.leave_out("")
    pidfd._has_thread_pidfds = None


def test_unknown_feature_names_are_refused() -> None:
    features.leave_out(" tun,, landlock ")
    assert features.left_out(features.TUN)
    assert features.left_out(features.LANDLOCK)
    with pytest.raises(ValueError, match="APPSWITCH_WITHOUT names 'tunn', which is none of addfd-send, cached-"):
        features.leave_out("tun,tunn")
    assert features.left_out(features.LANDLOCK), "nothing has changed"


def test_available_features_are_not_reported_missing() -> None:
    """The suite runs where the needed ones are there: Linux 5.14 at least."""
    found = probe.missing()
    assert not [name for name in found if features.FEATURES[name].needed]
    assert (features.LANDLOCK in found) == (landlock.abi() < 4)
    assert probe.missing() == found, "trying has left no trace"


@pytest.mark.parametrize("name", features.FEATURES)
def test_a_disabled_feature_is_reported_missing(name: str) -> None:
    there = set(probe.missing())
    if name == features.NOTIFY:
        there.discard(features.SYNC_WAKE_UP)  # it cannot be tried then
    features.leave_out(name)
    assert set(probe.missing()) == there | {name}


@pytest.mark.parametrize(
    ("where", "flag", "name"),
    [
        (seccomp, "_ADDFD_SEND", features.ADDFD_SEND),
        (seccomp, "_SYNC_WAKE_UP", features.SYNC_WAKE_UP),
        (pidfd, "_THREAD", features.PIDFD_THREAD),
        (landlock, "NETWORK_ABI", features.LANDLOCK),
    ],
)
def test_a_flag_that_the_kernel_does_not_know_is_noticed(
    where: object, flag: str, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(where, flag, 1 << 20)
    assert name in probe.missing()


def test_probing_works_with_sigchld_ignored() -> None:
    """As by a caller that lets the kernel reap them (SIG_IGN for SIGCHLD)."""
    expected = probe.missing()
    before = signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    try:
        assert probe.missing() == expected
    finally:
        signal.signal(signal.SIGCHLD, before)


def test_without_thread_pidfds_the_process_pidfd_is_used() -> None:
    features.leave_out(features.PIDFD_THREAD)
    handle = pidfd.open_thread(os.getpid())
    with open("/dev/null") as null:
        copy = pidfd.copy_descriptor(handle, null.fileno())
    assert os.path.samestat(os.fstat(copy), os.stat("/dev/null"))
    for fd in (handle, copy):
        os.close(fd)
