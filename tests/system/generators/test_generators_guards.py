"""No client can make a tracer or a worker touch another user's process, and no program can leave its tracer."""

import os
import socket
import sys
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import pytest

from appswitch.control import wire
from appswitch.linux.arch import NUMBERS
from appswitch.linux.isolation import other_namespace
from appswitch.linux.process import pidfd
from support import modes
from support.modes import Person
from support.program import DEADLINE
from system.generators.under import KERNEL, PTRACE, Actors, GeneratorSwitch, actors_of, tracer_of

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(modes.MYSELF.uid != 0, reason="two users need root"),
    pytest.mark.security,
]

#: `appswitch run`, which sends its `attach` request to its standard input instead, and waits.
_SHOWING = """
import os, socket
from appswitch.cli.main import main
from appswitch.control import client, wire
test = socket.socket(fileno=os.dup(0))
def request(self, message, fds=(), real=client.ControlConnection.request):
    if message.op == "attach":
        wire.send(test, message.message(), fds)
        os.read(0, 1)
    return real(self, message, fds)
client.ControlConnection.request = request
main()
"""
#: A process of root's that the switch takes for the user's, as it would one that has inherited a client's pid.
#: It passes its connection to its standard input, and waits.
_MISTAKEN = """
import os, socket, sys
os.seteuid(int(sys.argv[2]))
sock = socket.socket(socket.AF_UNIX)
sock.connect(sys.argv[1])
os.seteuid(0)
socket.send_fds(socket.socket(fileno=os.dup(0)), [b"."], [sock.fileno()])
os.read(0, 1)
"""


@pytest.fixture(scope="module")
def switch(appswitch_command: Callable[[Person], Path], c_program: Callable[..., Path]) -> Iterator[GeneratorSwitch]:
    """Root's, with a user's programs."""
    with closing(GeneratorSwitch(modes.MODES[2], appswitch_command, PTRACE, c_program)) as made:
        made.up()
        yield made


@contextmanager
def helper(switch: GeneratorSwitch, *argv: str) -> Iterator[tuple[int, bytes, list[int]]]:
    """Runs Python as root. Yields its pid, and what it sends."""
    ours, theirs = socket.socketpair()
    with ours, theirs:
        ours.settimeout(DEADLINE)
        program = switch.start([sys.executable, "-c", *argv], "helper", modes.MYSELF, stdin=theirs)
        data, fds, _, _ = socket.recv_fds(ours, 65536, 64)
        try:
            yield program.pid, data, fds
        finally:
            program.stop()
            for fd in fds:
                os.close(fd)


@pytest.fixture(scope="module")
def attach(switch: GeneratorSwitch) -> Iterator[tuple[dict[str, Any], list[int]]]:
    """A genuine `attach` request of the ptrace generator, with its descriptors."""
    user = f"--user={modes.ORDINARY.uid}:{modes.ORDINARY.gid}"
    with helper(switch, _SHOWING, "run", user, "--generator", "ptrace", "--", "true") as (_, data, fds):
        yield wire.decode(data[4:]), fds


def attempt(switch: GeneratorSwitch, register: dict[str, Any], attach: dict[str, Any], fds: list[int]) -> str:
    """Send both requests as the user, in the name of a process of root's. Returns the refusal."""
    control, uid = str(switch.run_dir / "control.sock"), str(modes.ORDINARY.uid)
    with helper(switch, _MISTAKEN, control, uid) as (pid, _, [fd]), socket.socket(fileno=os.dup(fd)) as sock:
        sock.settimeout(DEADLINE)
        wire.send(sock, {"op": "register", **register})
        if (reply := wire.receive(sock))["ok"]:
            wire.send(sock, attach, fds)
            reply = wire.receive(sock)
        assert tracer_of(pid) == 0
        return str(reply.get("error"))


def test_only_the_users_own_process_is_traced(
    switch: GeneratorSwitch, own_actor: Actors, attach: tuple[dict[str, Any], list[int]]
) -> None:
    ptrace = {"options": {"generator": "ptrace"}}
    assert "cannot trace the program (Operation not permitted)" in attempt(switch, ptrace, *attach)
    # Not even a process of the user's own can be named.
    other = own_actor(options=["--generator", "seccomp"]).pid
    assert "cannot trace" in attempt(switch, ptrace | {"pid": other}, attach[0] | {"pid": other}, attach[1])
    assert tracer_of(other) == 0


def test_no_client_can_supply_a_tracers_link(switch: GeneratorSwitch, attach: tuple[dict[str, Any], list[int]]) -> None:
    message, fds = attach
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with ours, theirs:
        with_link = message | {"fds": message["fds"] | {"listener": 1}}, [theirs.fileno(), *fds]
        for generator in ("ptrace", "seccomp"):
            assert "descriptors are malformed" in attempt(switch, {"options": {"generator": generator}}, *with_link)
    assert "descriptors are malformed" in attempt(switch, {}, message, fds)


def control_socket_of(program, switch):
    """Have the program connect with a socket of the switch's network, since one of its own would be refused at once."""
    with other_namespace.of_process(min(switch.processes())):
        sock = socket.socket(socket.AF_UNIX)
    sock.settimeout(DEADLINE)
    program("left, right = socketpair()")
    with socket.socket(fileno=pidfd.copy_of(program.pid, program("left.fileno()"))) as left:
        socket.send_fds(left, [b"?"], [sock.fileno()])
    program("control = socket(fileno=__import__('socket').recv_fds(right, 1, 1)[1][0])")
    program(f"control.connect({str(switch.run_dir / 'control.sock')!r})")
    return sock


def test_a_program_cannot_take_another_identity(
    switch: GeneratorSwitch, own_actor: Actors, attach: tuple[dict[str, Any], list[int]]
) -> None:
    """Not even from namespaces of its own, where `run` would not notice that it is under AppSwitch."""
    program = own_actor(options=["--generator", "seccomp", "--egress", "deny"])
    with control_socket_of(program, switch) as sock:
        assert program("result_of(libc.unshare(0x10000000 | 0x40000000))") == "ok"  # CLONE_NEWUSER, CLONE_NEWNET
        wire.send(sock, {"op": "register", "options": {"generator": "ptrace"}})
        assert wire.receive(sock)["ok"]
        wire.send(sock, *attach)
        assert "already under AppSwitch" in str(wire.receive(sock).get("error"))
    assert tracer_of(program.pid) == 0


def test_a_program_of_the_kernel_generator_cannot_either(
    appswitch_command: Callable[[Person], Path],
    c_program: Callable[..., Path],
    actor_file: Path,
    python: str,
    attach: tuple[dict[str, Any], list[int]],
) -> None:
    with closing(GeneratorSwitch(modes.MODES[2], appswitch_command, KERNEL, c_program)) as switch:
        switch.up("--socket-mode", "0666")
        with actors_of(switch, actor_file, python) as start:
            program = start()
            with control_socket_of(program, switch) as sock:
                wire.send(sock, {"op": "register", "options": {"generator": "ptrace"}})
                assert wire.receive(sock)["ok"]
                wire.send(sock, *attach)
                assert "already under AppSwitch" in str(wire.receive(sock).get("error"))
            assert start(options=["--generator", "ptrace"])("1") == 1  # the same user, from outside


@pytest.mark.parametrize("kind", ["ptrace", "kernel"])
def test_containers_use_only_seccomp(switch: GeneratorSwitch, kind: str) -> None:
    request = {"op": "register", "options": {"generator": kind}, "pid": 1, "container": ["id", "s", "e", None, []]}
    with socket.socket(socket.AF_UNIX) as sock:
        sock.connect(str(switch.run_dir / "control.sock"))
        wire.send(sock, request)
        assert "containers can only use the seccomp generator" in wire.receive(sock)["error"]


def test_a_program_cannot_answer_its_own_calls(own_actor: Actors) -> None:
    """Neither by a listener of its own, nor by tracing an untraced child."""
    program = own_actor()
    program("libc.prctl(38, 1, 0, 0, 0); allow = ctypes.create_string_buffer(struct.pack('HBBI', 6, 0, 0, 0x7FFF0000))")
    program("code = struct.pack('HP', 1, ctypes.addressof(allow))")
    assert program(f"result_of(libc.syscall({NUMBERS['seccomp']}, 1, 8, code))") == "EBUSY"
    assert program(f"result_of(libc.syscall({NUMBERS['seccomp']}, 1, 0, code))") == "ok"
    # CLONE_UNTRACED, with CLONE_SIGHAND alone, for which the kernel itself says EINVAL.
    assert program(f"result_of(libc.syscall({NUMBERS['clone']}, 0x800800, 0, 0, 0, 0))") == "EPERM"
    assert program(f"result_of(libc.syscall({NUMBERS['clone3']}, 0, 0))") == "ENOSYS"
