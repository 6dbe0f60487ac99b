"""Docker with crun behind the runtime.

`make check WHAT=new-docker` leaves it out, because Debian 12's crun refuses newer OCI versions.
"""

import pytest

from external.containers import crun, dockerd
from external.containers.dockerd import HTTPD, RUN
from external.containers.images import BOX
from external.containers.machine import Machine

pytestmark = pytest.mark.slow


def test_create_start_exec_and_kill(machine: Machine) -> None:
    dockerd.set_up(machine)
    crun.install(machine, "docker")
    machine.sh(f"{RUN} -d --name web --init {HTTPD}")
    machine.wait_service("web")
    assert machine.sh(f"{RUN} --rm {BOX} wget -qO- http://web/") == "hello"
    assert machine.sh("docker exec web wget -qO- http://localhost/") == "hello"
    assert machine.sh("docker stop -t 80 web; docker wait web").split() == ["web", "143"]
