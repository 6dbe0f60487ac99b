"""Entering a program's control group, with plain directories in place of groups."""

import os

import pytest

from appswitch.linux.isolation import control_groups, program_cgroup

NAME = "appswitch-net-1-10.0.0.1"


@pytest.fixture
def occupant(tmp_path, monkeypatch):
    """A file that keeps the group from being removed, as an exiting process does."""
    monkeypatch.setattr(control_groups, "move_into", lambda _: None)
    (tmp_path / NAME).mkdir()
    (tmp_path / NAME / "process").touch()
    return tmp_path / NAME / "process"


def test_the_group_of_an_exiting_program_is_replaced(tmp_path, occupant, monkeypatch):
    monkeypatch.setattr(program_cgroup.time, "sleep", lambda _: occupant.unlink())
    os.close(program_cgroup._enter(str(tmp_path), NAME))
    assert os.listdir(tmp_path / NAME) == []


def test_a_group_that_stays_in_use_is_not_shared(tmp_path, occupant, monkeypatch):
    monkeypatch.setattr(program_cgroup.time, "sleep", lambda _: None)
    with pytest.raises(FileExistsError):
        program_cgroup._enter(str(tmp_path), NAME)
