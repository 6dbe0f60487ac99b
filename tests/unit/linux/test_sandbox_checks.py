"""What the start of a sandbox refuses before it creates any namespace."""

import os
from unittest.mock import Mock

import pytest

from appswitch.control import sandbox_socket
from appswitch.control.errors import SwitchError
from appswitch.features.sandbox.launch import builder, lasting_home, paths, survey
from appswitch.features.sandbox.supervisor import extension

pytestmark = pytest.mark.security


def test_a_home_must_be_writable(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "access", lambda *_: False)  # no mode would stop root
    with pytest.raises(lasting_home.SandboxError, match="not a folder that you can write"):
        lasting_home.create(str(tmp_path))


def test_a_removed_working_folder_is_named_as_the_cause(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    tmp_path.rmdir()
    with pytest.raises(survey.SandboxError, match="the current folder cannot be used"):
        survey._working_folder()


def test_a_linked_folder_brings_nothing_into_the_sandbox(tmp_path):
    (tmp_path / "real").mkdir()
    (tmp_path / "link").symlink_to("real")
    layout = Mock()
    for folder in ("real", "link"):
        paths.offer_exactly(layout, f"{tmp_path}/{folder}/tool")
    layout.offer.assert_called_once_with(f"{tmp_path}/real/tool")


def test_the_builder_is_only_for_the_launcher(capfd):
    assert builder.main(["true"]) == 125
    assert "use `appswitch run --sandbox`" in capfd.readouterr().err


@pytest.mark.parametrize("sockets", [[], ["of the host"]])
def test_a_sandboxs_socket_must_be_in_its_own_namespace(monkeypatch, sockets):
    monkeypatch.setattr(extension, "view", str)
    monkeypatch.setattr(extension, "namespace_of", str)
    with pytest.raises(SwitchError, match="socket is missing"):
        extension.Sandboxes(Mock()).attach(Mock(), {sandbox_socket.FD_KIND: sockets, "diags": ["of the program"]})
