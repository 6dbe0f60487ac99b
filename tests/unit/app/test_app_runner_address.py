"""A switch finds the sockets of an application's runner, also after a restart."""

import os
from contextlib import ExitStack

import pytest

from appswitch.control.channel import notices, runner_socket

UID = os.geteuid()


@pytest.fixture
def run_dir(tmp_path):
    (tmp_path / "run").mkdir()
    return str(tmp_path / "run")


@pytest.fixture
def keep():
    with ExitStack() as stack:
        yield stack.enter_context


def test_a_new_run_directory_at_the_same_place_leads_to_the_same_runner(run_dir, keep):
    keep(runner_socket.listen(run_dir, "copy"))
    receiver = keep(notices.listen(run_dir, "copy"))
    os.rename(run_dir, f"{run_dir}.old")  # so that the new one cannot get its inode
    os.mkdir(run_dir)
    runner_socket.connect(run_dir, UID, "copy").close()
    notices.send(run_dir, UID, "copy", 7, "refused")
    assert list(notices.receive(receiver)) == [(7, "refused")]


def test_another_switch_in_the_same_folder_does_not_reach_it(run_dir, keep):
    keep(runner_socket.listen(run_dir, "copy"))
    os.mkdir(f"{run_dir}2")
    with pytest.raises(ConnectionRefusedError):
        runner_socket.connect(f"{run_dir}2", UID, "copy")
