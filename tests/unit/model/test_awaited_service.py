"""What `appswitch wait` counts as up, and the reasons that it gives."""

import pytest

from appswitch.model.serving.awaited_service import parse

PROGRAM = {"name": "db", "part": None, "vip": "100.64.0.7", "tags": []}
INSTANCE = PROGRAM | {"port": 5432, "protocol": "tcp", "bound": "0.0.0.0", "state": "up", "state_reason": None}


@pytest.mark.parametrize(
    ("target", "changes"),
    [
        ("db", {}),
        ("DB.appswitch:5432", {"state": "slow"}),
        ("100.64.0.7:5432", {}),
        ("[fd00::7]:5432", {"vip": "fd00::7", "bound": "::"}),
        ("fd00::7", {"vip": "fd00::7"}),
        ("db", {"protocol": "udp", "port": 53}),
        ("db-1:5432", {"hostname": "db-1"}),
        ("db/main", {"part": "main", "bound": "127.0.0.1"}),
    ],
)
def test_these_are_up(target: str, changes: dict[str, object]) -> None:
    assert parse(target).is_up([INSTANCE | changes])


@pytest.mark.parametrize(
    ("target", "changes", "reason"),
    [
        ("db:80", {}, "it listens on 5432, but not on 80"),
        ("db", {"state": "starting", "state_reason": "exit code 1"}, "its state is starting (exit code 1)"),
        ("db", {"state": "draining"}, "its state is draining"),
        ("db", {"bound": "::1"}, "it listens only on ::1"),
        ("db", {"protocol": "udp", "port": 40000}, "it runs, but does not listen"),
        ("db-2:5432", {"hostname": "db-1"}, "did you mean 'db-1'?"),
        ("dbb", {}, "did you mean 'db'?"),
        ("cache", {}, "it may have exited"),
    ],
)
def test_these_are_not(target: str, changes: dict[str, object], reason: str) -> None:
    service, instances = parse(target), [INSTANCE | changes]
    assert not service.is_up(instances)
    assert reason in service.reason(instances, [PROGRAM])


@pytest.mark.parametrize("target", ["", "db:", "db:0", "db:65536", "db:http", "a b", "http://db"])
def test_an_invalid_target_is_refused(target: str) -> None:
    with pytest.raises(ValueError):
        parse(target)
