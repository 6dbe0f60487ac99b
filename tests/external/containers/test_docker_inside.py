"""AppSwitch inside a Docker container: the first error gives the whole fix, and that fix is enough."""

import json
import re
import sys
from pathlib import Path

import pytest

from external.containers.dockerd import PLAIN
from external.containers.images import BOX
from external.containers.machine import APPSWITCH, Machine

_FOLDERS = {Path(__file__).parents[3], Path(sys.prefix), Path(sys.base_prefix)} - {Path("/usr")}
_RUN = f"{PLAIN} --rm --network none --tmpfs /run " + " ".join(f"-v {folder}:{folder}:ro" for folder in _FOLDERS)


@pytest.mark.parametrize("user", ["0", "1000"])
def test_the_advice_is_enough(docker: Machine, user: str) -> None:
    error = docker.sh(f"{_RUN} -u {user} {BOX} {APPSWITCH} run -- true", 125)
    [options] = re.findall(r"start this container with `(.*?)`", error)
    rows = json.loads(docker.sh(f"{_RUN} -u {user} {options} {BOX} {APPSWITCH} doctor -o json"))
    assert [row["state"] for row in rows if row["check"] == "run"] == ["ok"]
