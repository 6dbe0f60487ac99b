"""What outlives a worker of the calls that it has not answered."""

from pathlib import Path

from appswitch.trap.answering.waiting_calls import PendingBinds


def test_a_pending_bind_survives_the_workers_death(tmp_path: Path) -> None:
    path = str(tmp_path / "bind")
    first = PendingBinds(path)
    first.begin(7)
    first.begin(8)
    first.end(8)
    second = PendingBinds(path)
    assert (second.is_started(7), second.is_started(8)) == (True, False)
    second.begin(9)
    assert [PendingBinds(path).is_started(cookie) for cookie in (7, 9)] == [True, True], (
        "nor does it forget at the next death"
    )
    second.end(7)
    assert not PendingBinds(path).is_started(7)


def test_abandoned_binds_are_evicted(tmp_path: Path) -> None:
    binding = PendingBinds(str(tmp_path / "bind"))
    for cookie in range(1, 1001):
        binding.begin(cookie)
    assert binding.is_started(1000)
    assert not binding.is_started(1)
