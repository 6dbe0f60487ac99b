"""AppSwitch itself runs in a container, with the options of docs/installing.md."""

import json
import re
import shlex
import sys
from pathlib import Path

import pytest

from external.containers.dockerd import PLAIN
from external.containers.images import BOX
from support import needs
from support.modes import ORDINARY

pytestmark = pytest.mark.slow

CHECKOUT = Path(__file__).parents[3]
PAGE = (CHECKOUT / "docs/installing.md").read_text()
USER, ROOT, ROOT_WITH_SANDBOX = re.findall(r"(?m)\| `(--.*)` \|$", PAGE)
DEVCONTAINER, RULE = map(json.loads, re.findall(r"(?s)```json\n(.*?)```", PAGE))
EXAMPLE = "sh /example {appswitch}"
DOCTOR = "{appswitch} doctor"


@pytest.fixture
def inside(docker, appswitch_command, public):
    """Return a function that runs a command in a new container, and returns its exit code and its output."""
    needs.allow_lists()
    appswitch = appswitch_command(ORDINARY)
    script = docker.folder / "example.sh"
    script.write_text((Path(__file__).parent / "src/first_example.sh").read_text())
    python = [] if Path(sys.base_prefix).is_relative_to("/usr") else [sys.base_prefix]  # BOX has the host's /usr
    volumes = shlex.join(f"--volume={folder}:{folder}:ro" for folder in (CHECKOUT, public, *python))
    run = f"{PLAIN} --rm --tmpfs /run {volumes} --volume={script}:/example --security-opt apparmor=unconfined"
    return lambda options, command: docker.attempt(f"{run} {options} {BOX} {command.format(appswitch=appswitch)}")


def assert_works(code, output):
    assert code == 0, output
    assert {"hello", "confined"} <= set(output.splitlines())


@pytest.mark.extended
@pytest.mark.parametrize("options", [f"-u www {USER}", ROOT_WITH_SANDBOX], ids=["user", "root"])
def test_the_first_example_and_a_sandbox_work(inside, options):
    assert_works(*inside(options, EXAMPLE))


def test_a_devcontainer_has_the_options_that_are_tested():
    assert shlex.join(DEVCONTAINER["runArgs"]) == f"{USER} --security-opt apparmor=unconfined"


@pytest.mark.extended
def test_the_listed_calls_suffice_with_dockers_own_profile(docker, inside):
    container = docker.sh(f"{PLAIN} -d {BOX}")
    profile = json.loads(docker.sh(f"cat /run/containerd/*/moby/{container}/config.json"))["linux"]["seccomp"]
    profile["syscalls"].append(RULE)
    (docker.folder / "narrow.json").write_text(json.dumps(profile))
    assert_works(*inside("-u www --security-opt seccomp=narrow.json", EXAMPLE))


@pytest.mark.extended
def test_the_advice_suffices_for_root_without_any_capability(inside):
    command = "{appswitch} run -- true"
    [options] = re.findall("start this container with `(.*?)`", inside("--cap-drop ALL", command)[1])
    code, output = inside(f"--cap-drop ALL {options}", command)
    assert code == 0, output


@pytest.mark.security
def test_with_capabilities_alone_only_the_sandbox_is_refused(inside):
    code, output = inside(ROOT, EXAMPLE)
    assert (code, "hello" in output) == (125, True), output
    assert re.search("allow pivot_root .*seccomp=unconfined", output)
    assert "--sandbox does not work, because this system refuses pivot_root" in inside(ROOT, DOCTOR)[1]


@pytest.mark.extended
@pytest.mark.parametrize(("user", "call", "options"), [("www", "unshare", USER), ("root", "pidfd_getfd", ROOT)])
def test_in_a_default_container_errors_name_the_call_and_the_options(inside, user, call, options):
    for command in (EXAMPLE, DOCTOR):
        code, output = inside(f"-u {user}", command)
        assert code != 0
        assert f"this system refuses {call}" in output
        assert f"`{options}`" in output
