"""Checks that keep users apart, each where no other one would refuse in its place."""

import contextlib
import json
import os
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from appswitch.control import client, paths, wire
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.switch import unserved_programs
from appswitch.switch.supervisor.control import MAX_CLIENTS_PER_USER
from support.modes import MYSELF, ORDINARY
from support.switch import Switch
from system.switch.lifecycle import connect, only

pytestmark = pytest.mark.skipif(MYSELF.uid != 0, reason="it takes root and somebody else")

_ECHO = """
import socket
sock = socket.socket(type=socket.SOCK_DGRAM)
sock.bind(("", 7))
print("ready", flush=True)
while True:
    sock.sendto(*sock.recvfrom(9))
"""
_TALK = """
import socket
sock = socket.socket(type=socket.SOCK_DGRAM)
sock.connect(("echo", 7))
for _ in range(300):
    sock.send(b"?")
    sock.recv(9)
"""


@contextlib.contextmanager
def acting_as(uid: int) -> Iterator[None]:
    os.seteuid(uid)
    try:
        yield
    finally:
        os.seteuid(0)


@pytest.fixture
def run_dir(public: Path, tmp_path: Path) -> RunDir:
    """An empty one of root's, which everybody can look into."""
    (public / tmp_path.name).mkdir()
    return RunDir(str(public / tmp_path.name))


@contextlib.contextmanager
def listening(run_dir: RunDir, uid: int) -> Iterator[None]:
    """A control socket that this user answers at."""
    with socket.socket(socket.AF_UNIX) as sock:
        sock.bind(run_dir.control)
        with acting_as(uid):
            sock.listen()
        yield


def test_root_looks_into_a_users_directory_but_starts_no_switch_there(run_dir: RunDir) -> None:
    ORDINARY.give(run_dir.path)
    paths.check_owner(run_dir, 0, shared=True)
    with pytest.raises(SwitchError, match="belongs to user"):
        paths.check_owner(run_dir, 0, shared=False)
    with pytest.raises(SwitchError, match="belongs to user"):
        client.connect(run_dir, uid=ORDINARY.uid + 1)


def test_a_users_switch_in_roots_directory_is_not_taken_for_roots(run_dir: RunDir) -> None:
    with listening(run_dir, ORDINARY.uid):
        for uid in (0, ORDINARY.uid):
            with client.connect(run_dir, uid=uid) as connection:
                assert connection.uid == ORDINARY.uid
        with pytest.raises(SwitchError, match=f"runs as user {ORDINARY.uid}"):
            client.connect(run_dir, uid=ORDINARY.uid + 1)


def test_no_switch_is_trusted_where_others_can_write(run_dir: RunDir) -> None:
    with listening(run_dir, 0):
        for bits in (0o775, 0o757):
            os.chmod(run_dir.path, bits)
            with pytest.raises(SwitchError, match="others can write"):
                client.connect(run_dir, uid=0)


def test_a_user_without_access_gets_a_clear_error(run_dir: RunDir) -> None:
    os.chmod(run_dir.path, 0o700)
    for closed in (run_dir, RunDir(f"{run_dir}/below")):
        with acting_as(ORDINARY.uid), pytest.raises(SwitchError, match="denies access"):
            client.connect(closed, uid=ORDINARY.uid)


def test_another_users_list_of_programs_is_not_trusted(run_dir: RunDir) -> None:
    boot = Path("/proc/sys/kernel/random/boot_id").read_text()
    Path(run_dir.unserved).write_text(json.dumps({"boot": boot, "programs": [{"pid": 7}]}))
    assert unserved_programs._read(run_dir) == [{"pid": 7}]
    ORDINARY.give(run_dir.unserved)
    assert unserved_programs._read(run_dir) == []


@only("root")
def test_root_has_more_control_socket_slots_than_a_user(switch: Switch) -> None:
    with contextlib.ExitStack() as stack:
        *_, last = (stack.enter_context(connect(switch)) for _ in range(MAX_CLIENTS_PER_USER + 1))
        wire.send(last, {"op": "status"})
        assert wire.receive(last)["ok"]


@only("user-root")
def test_a_users_datagrams_never_bypass_the_relay(switch: Switch, python: str) -> None:
    switch.run([python, "-c", _ECHO], name="echo").wait_output("ready")
    switch.check([python, "-c", _TALK], status=0)
    assert switch.ask("status")["counters"]["offloaded"] == 0
