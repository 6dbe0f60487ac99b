"""Inside a program, `lsof` and `fuser` name a listener's process, and none of the switch's."""

import pytest

from support.program import wait_until
from system.service.port_tools import named_inside

pytestmark = pytest.mark.extended


def test_tools_name_the_process_until_its_listener_closes(actor):
    server = actor("found")
    for host in ("127.0.0.1", "::"):
        server(f"listener = listen(3000, {host!r})")
        assert named_inside(server, 3000) == [{server.pid}] * 2
        server("listener.close()")
        wait_until(lambda: named_inside(server, 3000) == [set()] * 2, lambda: "the tools to name no process")
