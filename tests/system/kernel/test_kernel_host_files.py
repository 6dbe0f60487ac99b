"""The host's resolvers and /etc/hosts, as a program of the kernel generator sees them."""

import socket
from contextlib import closing

import pytest

from support import modes
from support.program import wait_until
from system.service.host_directory import HostWithDirectory

pytestmark = pytest.mark.slow


@pytest.mark.security
def test_the_hosts_resolvers_are_hidden_and_its_files_followed(appswitch_command, kernel_on):
    host = HostWithDirectory(1, modes.MODES[0], appswitch_command)
    host.replace("resolv.conf", "nameserver 127.0.1.1\n")
    host.replace("hosts", "")
    with closing(host), socket.socket(socket.AF_UNIX) as nscd:
        nscd.bind(str(host.var / "nscd/socket"))
        nscd.listen()
        host.up()
        with closing(kernel_on(host, "me", ip="10.9.0.1", options=["--user", "64123:64123"])) as program:
            assert program.errno("socket(AF_UNIX).connect('/var/run/nscd/socket')") == "ENOENT"
            host.replace("hosts", "192.0.2.1 db\n")
            names = "outcome_of(lambda: [gethostbyname(name) for name in ('db', 'me', gethostname())])"
            wait_until(lambda: program(names) == ["192.0.2.1", "10.9.0.1", "10.9.0.1"], lambda: str(program(names)))
