"""The calls that wait if a user clears O_NONBLOCK on a copy of a descriptor, and then takes its event first.

That is a race in a running switch, so these tests call the handlers without an event.
"""

import fcntl
import os
import socket
import struct
from contextlib import closing, suppress
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from appswitch.control.channel import codec, messages
from appswitch.features.sandbox.supervisor.replaced_files import ReplacedFiles
from appswitch.linux.events import inotify, nonblocking
from appswitch.linux.libc import closing_fd
from appswitch.linux.network import device
from appswitch.linux.sockets import sock_diag
from appswitch.switch import fd_store
from appswitch.switch.supervisor.control import ControlServer
from appswitch.trap.loop import WorkerLoop
from system.hostile.hanging import lingering_socket
from system.relay.bench import A, Bench

pytestmark = pytest.mark.same_without_core
TUNSETIFF, IFF_TUN = 0x400454CA, 1


@pytest.fixture(params=["this Python", "a Python without preadv2"])
def each_python(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    if request.param != "this Python":
        monkeypatch.setattr(nonblocking, "_python_passes_flags", False)


@pytest.mark.usefixtures("each_python")
def test_packets_pass_whole_until_a_blocking_socket_is_full(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "set_blocking", lambda *_: None)  # the user wins every race
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with ours, theirs:
        assert nonblocking.write(ours.fileno(), [b"a", memoryview(b"bc"), bytearray(b"d")]) == 4
        buffer = bytearray(b"......")
        assert nonblocking.read_into(theirs.fileno(), memoryview(buffer)[1:]) == 4
        assert buffer == b".abcd."
        with pytest.raises(BlockingIOError):
            list(iter(lambda: nonblocking.write(ours.fileno(), [bytes(1000)]), None))


def test_a_read_ends_although_the_flag_is_cleared_at_the_last_moment() -> None:
    with closing_fd(inotify.create()) as instance, nonblocking.interrupted(instance):
        os.set_blocking(instance, True)
        with pytest.raises(BlockingIOError):
            os.read(instance, 4096)


@pytest.mark.skipif(os.geteuid() != 0, reason="only root may create a device here")
@pytest.mark.usefixtures("each_python")
def test_a_tun_device(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "set_blocking", lambda *_: None)  # the user wins every race
    with closing_fd(os.open("/dev/net/tun", os.O_RDWR)) as tun:
        fcntl.ioctl(tun, TUNSETIFF, struct.pack("16sH22x", b"blocking%d", IFF_TUN))
        with pytest.raises(BlockingIOError):
            device.read_frame(tun)


def test_a_sandboxs_inotify_instance() -> None:
    context = Mock()
    with closing_fd(inotify.create()) as instance:
        entry = SimpleNamespace(number=1, fds={"sandbox": [-1, instance]}, sandbox_layout=dict)
        ReplacedFiles(context).add(entry, may_have_missed_events=False)
        os.set_blocking(instance, True)
        _, _, on_events = context.loop.watch.call_args.args
        on_events(0)
    context.loop.call_later.assert_called_once()


def test_a_sandboxs_listener() -> None:
    loop = Mock()
    server = ControlServer(loop, Mock(), Mock(), Mock(), Mock())
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind("")
        listener.listen()
        server.open_restricted(listener.fileno(), Mock(), Mock())
        _, accept_pending = loop.on_readable.call_args.args
        assert accept_pending() is False


@pytest.mark.skipif(os.geteuid() != 0, reason="only the owner of a namespace can connect netlink sockets")
def test_a_diag_socket_that_leads_to_a_full_queue() -> None:
    with sock_diag.open_socket() as full, sock_diag.open_socket() as diag:
        full.bind((0, 0))
        diag.connect(full.getsockname())
        with suppress(BlockingIOError):
            while True:
                diag.send(bytes(4096), socket.MSG_DONTWAIT)
        diag.setblocking(True)
        with pytest.raises(BlockingIOError):
            sock_diag.tcp_cookies(diag)


def test_the_keeper_drops_a_lingering_socket() -> None:
    with lingering_socket() as sock:
        store = {"program/1": fd_store.StoredItem({}, [sock.detach()])}
        fd_store.drop(store, "program/1")
    assert store == {}


def test_receiving_a_call_is_its_programs_work() -> None:
    loop, program = Mock(), Mock(number=5)
    program.generator.receive = lambda: loop._worker.pending.begin.assert_called_once_with(0, 5)
    WorkerLoop._trap(loop, program)
    loop._worker.pending.end.assert_called_once()


@pytest.mark.parametrize("field", ["report", "hosts_writer"])
def test_the_relay_drops_a_lingering_socket(tmp_path: Path, field: str) -> None:
    with (
        closing(Bench(tmp_path)) as bench,
        lingering_socket() as sock,
        bench.attach(A, **{field: sock.fileno()}) as device_end,
    ):
        sock.close()
        codec.send(bench.control, messages.DetachDevice(1))
        bench.turn()
        assert device_end.recv(1) == b""
