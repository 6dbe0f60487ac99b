"""A program with a hostname of its own still shares the machine's name with the other programs of its name."""

import socket
from contextlib import closing

import pytest

from support.internet import Internet
from support.modes import MYSELF

pytestmark = [pytest.mark.slow, pytest.mark.skipif(MYSELF.uid != 0, reason="hosts need root")]


def test_a_program_with_a_hostname_reaches_a_server_at_the_machines_name(appswitch_command, actor_on):
    machine = socket.gethostname()
    with closing(Internet(appswitch_command)) as lab:
        [host] = lab
        host.hosts_file.write_text(f"127.0.0.1 localhost\n127.0.1.1 {machine}\n")
        host.up()
        with (
            closing(actor_on(host, "shop")) as server,
            closing(actor_on(host, "shop", options=["--hostname=worker-1"])) as client,
        ):
            server(f"greet(listen(7000, gethostbyname({machine!r})), 'hello')")
            assert client(f"outcome({machine!r}, 7000)") == "hello"
            assert client(f"gethostbyname('worker-1') != gethostbyname({machine!r})")
