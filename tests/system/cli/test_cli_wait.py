"""`appswitch wait` against a real switch. tests/unit/model/test_awaited_service.py has the reasons."""

from collections.abc import Callable

import pytest

from support.modes import possible
from support.needs import need
from support.switch import Switch


@pytest.mark.parametrize("mode", possible()[:1], ids=str, indirect=True)
def test_it_waits_for_the_switch_and_the_service(new_switch: Callable[..., Switch], appswitch_command) -> None:
    need("busybox")
    switch = new_switch()
    owner = switch.mode.program_owner
    waiter = switch.start([str(appswitch_command(owner)), "wait", "web:80"], "wait", owner)
    assert "no switch is up" in switch.control("wait", "--timeout=0", "web", status=1).stderr
    assert waiter.returncode is None
    switch.run(["busybox", "httpd", "-f", "-p", "80"], name="web")
    assert waiter.wait() == 0, str(waiter)
    assert switch.services("web", 80)
    assert switch.control("wait", "--timeout=100ms", "web", "web:81", status=1).stderr == (
        "appswitch: web:81 is not up after 0.1s: it listens on 80, but not on 81\n"
    )


@pytest.mark.slow
@pytest.mark.parametrize("mode", possible()[:1], ids=str, indirect=True)
def test_a_hostname_is_up_when_its_own_program_listens(switch: Switch) -> None:
    switch.run([need("busybox"), "httpd", "-f", "-p", "80"], name="web", options=["--hostname=web-1"])
    switch.run(["sh", "-c", "echo up; exec sleep 1000"], name="web", options=["--hostname=web-2"]).wait_output("up")
    switch.cli("wait", "web-1:80")
    assert "it runs, but does not listen" in switch.control("wait", "--timeout=0", "web-2:80", status=1).stderr
    assert [row["hostname"] for row in switch.cli("inspect", "web-2", "-o", "json")["programs"]] == ["web-2"]
