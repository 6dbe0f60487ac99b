"""The errors for a control socket that is silent or cannot be created."""

import os
import socket

import pytest

from appswitch.control import client
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.control.requests import GetStatus
from appswitch.switch.supervisor import control


@pytest.fixture
def run_dir(tmp_path_factory):
    return RunDir(str(tmp_path_factory.mktemp("run")))


def test_a_switch_whose_queue_stays_full_is_said_not_to_answer(run_dir, monkeypatch):
    monkeypatch.setattr(client, "TIMEOUT", 1)
    with control.listen(run_dir.control, 0o600, None) as listener:
        listener.listen(0)
        with client.connect(run_dir, uid=os.geteuid()), pytest.raises(client.TimedOut, match="does not answer: see"):
            client.connect(run_dir, uid=os.geteuid())


@pytest.mark.parametrize("has_closed", [False, True])
def test_a_sandbox_is_not_referred_to_files_that_it_cannot_see(run_dir, has_closed):
    ours, theirs = socket.socketpair()
    ours.settimeout(0.01)
    with client.RestrictedConnection(ours, run_dir) as connection, theirs:
        if has_closed:
            theirs.close()
        with pytest.raises(SwitchError) as raised:
            connection.request(GetStatus())
    assert str(raised.value) == client._NO_ANSWER_INSIDE


def test_a_socket_that_cannot_be_created_is_named(run_dir):
    os.mkdir(run_dir.control)
    with pytest.raises(SwitchError, match=f"cannot create the socket {run_dir.control}"):
        control.listen(run_dir.control, 0o600, None)
