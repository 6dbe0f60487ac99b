"""What needs Docker 24 or later: `make test-new-docker`."""

from containers.dockerd import HTTPD, PLAIN, RUN
from containers.images import BOX
from containers.machine import Machine


def test_privileged(docker: Machine) -> None:
    command = f"--rm --privileged {BOX} sh -c 'probe rights 0; httpd -h /www; wget -qO- http://localhost/'"
    assert docker.sh(f"{RUN} {command}") == docker.sh(f"{PLAIN} {command}")


def test_annotations(docker: Machine) -> None:
    group = "--annotation appswitch.tag.group=1"
    docker.sh(f"{RUN} -d --name web -p 8080:80 {group} {HTTPD}")
    assert docker.wait_service("web")[0]["tags"] == ["group=1"]
    assert docker.sh(f"{RUN} --rm {group} {BOX} curl -sS http://web/") == "hello"
    assert "give only one" in docker.refusal(f"{RUN} --rm {group} --label appswitch.tag.group=2 {BOX} true")
