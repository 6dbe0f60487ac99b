"""Which engine a copy uses."""

import hashlib
import json

import pytest

from appswitch.features.docker import contexts
from appswitch.features.docker.settings import DockerError


def test_the_engine_is_found_as_by_the_docker_command(tmp_path):
    environ = {"HOME": str(tmp_path)}
    assert contexts.find_engine(environ) == "/var/run/docker.sock"
    for name, host in (("near", "unix:///near.sock"), ("far", "ssh://ann:secret@far")):
        folder = tmp_path / ".docker/contexts/meta" / hashlib.sha256(name.encode()).hexdigest()
        folder.mkdir(parents=True)
        (folder / "meta.json").write_text(json.dumps({"Endpoints": {"docker": {"Host": host}}}))
    (tmp_path / ".docker/config.json").write_text('{"currentContext": "near"}')
    assert contexts.find_engine(environ) == "/near.sock"
    assert contexts.find_engine(environ | {"DOCKER_CONTEXT": "default"}) == "/var/run/docker.sock"
    assert contexts.find_engine(environ | {"DOCKER_CONTEXT": "far", "DOCKER_HOST": "unix:///a"}) == "/a"
    for variables, problem in (
        ({"DOCKER_CONTEXT": "far"}, "context far names an engine by ssh://, whose"),
        ({"DOCKER_CONTEXT": "gone"}, "does not exist"),
        ({"DOCKER_HOST": "unix:///a/b.copy.sock"}, "the socket of a copy"),
    ):
        with pytest.raises(DockerError, match=problem):
            contexts.find_engine(environ | variables)
