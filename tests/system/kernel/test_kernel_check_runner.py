"""The process behind `--health cmd:`, for a program that is known by its control group."""

import os
import signal

import pytest

from support.program import wait_until

pytestmark = pytest.mark.extended


def test_a_program_ends_before_its_parent_has_reaped_it(hosts, kernel_on):
    [host] = hosts(1)
    host.up()
    web = kernel_on(host, "web", options=["--health", "cmd:true"])
    web("pass")
    assert host.ask("ps")
    os.kill(web.pid, signal.SIGKILL)
    wait_until(lambda: not host.ask("ps"), lambda: "the check runner to exit")
