"""A socket in a wrapper is hidden from tools such as lsof, but not from the switch."""

import os
import socket

from appswitch.linux.process import procfs
from appswitch.linux.sockets import wrapped
from appswitch.model.address import LOOPBACK4
from appswitch.model.routing.host_loopback import SWITCH
from appswitch.trap.addresses.machine_ports import MachinePorts


def test_a_port_that_only_a_wrapper_holds_does_not_pass_for_the_machines(monkeypatch):
    monkeypatch.setattr(os, "getppid", os.getpid)  # this process stands for the supervisor
    with socket.create_server(("127.0.0.1", 0)) as server:
        inode, port = os.fstat(server.fileno()).st_ino, server.getsockname()[1]
        wrapped.wrap(server.fileno())
        assert inode not in procfs.sockets(os.getpid()).values()
        assert MachinePorts(None, lambda inode: False).listener(LOOPBACK4, port) == SWITCH
