"""Devices of programs that have ended: whoever closes the last copy waits for the kernel, and the switch does not."""

import os
import select
import socket
import struct
import time

import pytest

from appswitch.linux.network import device
from appswitch.switch.loop import SupervisorLoop
from appswitch.switch.supervisor.children.forks import Forks
from appswitch.switch.supervisor.programs.device_closer import DeviceCloser, close_devices
from support import modes
from support.hosts import Namespace
from support.program import DEADLINE, wait_until


def slow_to_close() -> tuple[socket.socket, socket.socket]:
    """A connection, and its end that nobody reads: close(2) of the first waits until that has read all."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        slow = socket.create_connection(server.getsockname())
        other, _ = server.accept()
    slow.setblocking(False)
    try:
        while True:
            slow.send(bytes(1 << 16))
    except BlockingIOError:
        pass
    slow.setblocking(True)
    slow.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, int(4 * DEADLINE)))
    return slow, other


def test_another_process_waits_for_slow_closing() -> None:
    loop = SupervisorLoop()
    leavings = DeviceCloser(loop, Forks(loop, lambda: None))
    pairs = [slow_to_close() for _ in range(3)]
    fds = [slow.detach() for slow, _ in pairs]
    began = time.monotonic()
    leavings.add(fds)
    loop.turn()
    assert loop.next_timeout() is None
    assert time.monotonic() - began < DEADLINE, "it waited"
    for fd in fds:
        with pytest.raises(OSError, match="Bad file"):
            os.fstat(fd)
    for _, other in pairs:
        poll = select.poll()
        poll.register(other, select.POLLRDHUP)
        read = 0
        while data := other.recv(1 << 20):
            read += len(data)
        assert read, "it was closed in order"
        other.close()

    def ended() -> bool:
        loop.turn(0.05)
        return not loop._callbacks

    wait_until(ended, lambda: "the process that has closed them to be heard of")


@pytest.mark.skipif(modes.MYSELF.uid != 0, reason="a namespace for it needs root")
def test_a_device_goes_with_its_namespace() -> None:
    """Where it can be left to that: the kernel removes many at a time."""
    namespace = Namespace()
    try:
        found = namespace.call(lambda: device.open_device("as0"))
        close_devices([found.fd])
        stays = found.kind in (device.TUN, device.TUN_VNET)
        assert ("as0" in namespace.ip("-brief link")) == stays
    finally:
        namespace.close()
