"""A container restarts after Docker has deleted its image, and the image's labels still choose nothing."""

import pytest

from external.containers import dockerd, images
from external.containers.dockerd import RUN
from external.containers.machine import Machine

pytestmark = pytest.mark.extended

IMAGE = "localhost/replaced:1"
#: What an image would carry to pass for a service of Compose.
CLAIMS = {f"com.docker.compose.{key}": "claimed" for key in ("project", "service", "config-hash")}


def test_restart_after_an_upgrade_and_a_reboot(docker: Machine) -> None:
    docker.sh(f"docker load -i {images.write(docker.folder, IMAGE, Labels=CLAIMS)}")
    serve = f"--label appswitch.tag.group=1 --stop-signal KILL {IMAGE} httpd -f"
    docker.sh(f"{RUN} -d --name new {serve}; {RUN} -d --name old {serve}")
    # Released versions left no such file.
    saved = "/run/docker-data/containers/$(docker inspect -f {{.Id}} old)/appswitch.image-labels.json"
    docker.sh(f"rm {saved}; docker stop new; appswitch up --upgrade")
    docker.until(f"test -e {saved}")
    docker.sh(f"docker stop old; docker rmi -f {IMAGE}; appswitch down")
    dockerd.stop(docker)
    dockerd.start(docker)
    docker.up()
    docker.until("docker version")
    docker.sh("docker start new old")
    for name in ("new", "old"):
        assert docker.wait_service(name)[0]["tags"] == ["group=1"]
    assert "create the container again" in docker.refusal(f"rm {saved}; docker restart old")
