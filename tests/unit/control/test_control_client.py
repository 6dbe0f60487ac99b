"""What a command says if something other than a working switch is at the control socket."""

import os
import socket

import pytest

from appswitch.control import client, paths
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.control.requests import GetStatus


def test_a_reply_that_is_not_json_is_an_error_of_the_switch(tmp_path):
    ours, theirs = socket.socketpair()
    with client.ControlConnection(ours, RunDir(str(tmp_path))) as connection, theirs:
        theirs.sendall(b"\0\0\0\1{")
        with pytest.raises(SwitchError, match=str(tmp_path)):
            connection.request(GetStatus())


def test_a_socket_of_another_kind_is_not_taken_for_an_absent_switch(tmp_path_factory):
    run_dir = RunDir(str(tmp_path_factory.mktemp("run")))
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as other:
        other.bind(run_dir.control)
        with pytest.raises(SwitchError, match="cannot connect to"):
            client.connect(run_dir, uid=os.geteuid())


def test_an_empty_option_does_not_fall_back_to_another_switch():
    with pytest.raises(SwitchError, match="needs the name of a directory"):
        paths.explicit_run_dir("", {paths.RUN_DIR_VARIABLE: "/run/other"})
