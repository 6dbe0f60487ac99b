"""Hosts with an internet, and forwarders on them."""

import pytest

from support import modes
from support.internet import Internet
from system.hosts.conftest import actor_file, actor_on, hosts

__all__ = ["actor_file", "actor_on", "hosts"]

#: Otherwise ssh would ask for passwords on the terminal of pytest.
_NO_TERMINAL = {"process_group": None, "start_new_session": True}


@pytest.fixture(scope="module")
def internet(appswitch_command):
    """Two hosts. The first has root's switch, which serves the ordinary user, and the second has no switch."""
    if modes.MYSELF.uid != 0:
        pytest.skip("hosts of a test's own need root")
    made = Internet(appswitch_command, 2, mode=modes.MODES[2])
    try:
        made[0].up()
        yield made
    finally:
        made.close()


@pytest.fixture
def forward(appswitch_command):
    """Starts `appswitch forward` by default as the ordinary user, and waits until it is ready or has exited."""
    started = []

    def start(host, *words, ssh=None, fails=False, user=modes.ORDINARY, env=None):
        argv = [str(appswitch_command(user)), "forward", *words]
        if ssh is None:
            program = host.start(argv, "forward", user, env)
        else:
            program = host.start(ssh.with_account(argv, user), "forward", modes.MYSELF, **_NO_TERMINAL)
        started.append(program)
        if fails:
            assert program.wait() in (1, 2), program
            assert not program.output()
        else:
            program.wait_output(" -> ")
        return program

    yield start
    for program in started:
        program.kill()
        assert "unexpectedly" not in program.errors(), program
