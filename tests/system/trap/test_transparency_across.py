"""Two programs, each with a worker of its own: connections, and descriptors passed on."""

from collections.abc import Callable

import pytest

from support.modes import Mode
from support.switch import Switch

VIP, OTHER_VIP = "100.64.77.7", "100.64.77.8"
#: The scenes that accept on the other program's listener, which takes the same identity.
PASSED_LISTENERS = ("listener_passed_on", "listener_shared", "listener_passed_on_waited_for", "passed_to_me")


@pytest.fixture
def two_workers(new_switch: Callable[..., Switch]) -> Switch:
    switch = new_switch()
    switch.up("--workers", "2")
    return switch


@pytest.mark.parametrize("transport", ["unix", "tcp"])
def test_scenes_of_two_programs_are_as_natively(
    mode: Mode, two_workers: Switch, compare: Callable[..., None], python: str, scenes: str, transport: str
) -> None:
    options = ("--transport", transport)

    def compare_beside(ip: str, *names: str, differing: tuple[str, ...] = ()) -> None:
        path = two_workers.work / ip
        command = [python, f"{scenes}/other.py", path]
        two_workers.run(command, ip=ip, options=options, env={"SCENE_HOST": ip}, cwd=scenes).wait_output("ready")
        compare(two_workers, "across.py", *names, options=options, env={"SCENE_OTHER": str(path)}, differing=differing)

    compare_beside(OTHER_VIP, differing=PASSED_LISTENERS)
    compare_beside(VIP, *PASSED_LISTENERS)
