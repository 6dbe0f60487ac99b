"""The container guide's recipe gives a container of rootless Podman a name."""

import re
import shlex

import pytest

from external.containers import images
from external.containers.images import BOX
from external.containers.machine import PATH
from external.programs.pages import ROOT
from support.modes import ORDINARY
from support.needs import need

pytestmark = pytest.mark.extended

SECTION = (ROOT / "docs/guides/containers.md").read_text().partition("## Rootless Podman")[2]
RECIPE = re.search(r"^```sh\n(.*?)^```", SECTION, re.MULTILINE | re.DOTALL)[1]
SETTINGS = """
[containers]
default_ulimits = []
[engine]
cgroup_manager = "cgroupfs"
events_logger = "none"
runtime = "runc"
"""
STORAGE = '[storage]\ndriver = "vfs"\n'


def test_a_client_reaches_the_container_by_name(machine, appswitch_command):
    for program in ("podman", "newuidmap", "curl"):
        need(program)
    home, uid = "/run/ann", ORDINARY.uid
    machine.sh(
        f"echo ann:x:{uid}:{ORDINARY.gid}::{home}:/bin/sh >>/etc/passwd; "
        "echo ann:200000:65536 | tee /etc/subuid /etc/subgid; "
        f"mkdir -p {home}/.config/containers {home}/runtime; cd {home}/.config/containers; "
        f"echo {shlex.quote(SETTINGS)} >containers.conf; echo {shlex.quote(STORAGE)} >storage.conf; "
        f"cp {images.write(machine.folder)} {home}/image.tar; chown -R {uid}:{ORDINARY.gid} {home}; "
        f"chmod 700 {home}/runtime"
    )
    recipe = RECIPE.replace("IMAGE &", f"{BOX} httpd -f -h /www -p 8080 >log 2>&1 &").replace("curl", "curl -s")
    script = f"podman load -q -i image.tar >log 2>&1; trap 'cat log >&2' ERR\n{recipe}"
    variables = f"HOME={home} XDG_RUNTIME_DIR={home}/runtime PATH={appswitch_command(ORDINARY).parent}:{PATH}"
    as_user = f"setpriv --reuid {uid} --regid {ORDINARY.gid} --clear-groups env -i -C {home} {variables}"
    assert machine.sh(f"{as_user} bash -ec {shlex.quote(script)}").splitlines()[-1] == "hello"
