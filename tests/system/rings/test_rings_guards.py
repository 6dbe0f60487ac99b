"""No ring takes a program past the switch."""

import shutil
import socket
from contextlib import closing

import pytest

from system.rings.using import CONNECTING, NEVER, OPTION, SOURCES, with_rings
from system.security.outside import Canary, host_interface

pytestmark = [pytest.mark.security, pytest.mark.slow]


@pytest.fixture
def outside():
    """Yield a server that only a way past the switch reaches, and the arguments of `try_network` for it."""
    _, address = host_interface()
    with closing(Canary("127.0.0.1")) as target, closing(Canary(address)) as allowed, socket.socket() as closed:
        closed.bind((address, 0))
        yield target, f"{target.address}, {allowed.address}, {closed.getsockname()}"


def test_a_ring_cannot_use_the_network_even_with_a_socket_of_the_host(ring_actor, native, outside):
    target, arguments = outside
    program = ring_actor()
    assert program("read_file(ring := Ring())") == "hello"
    attempts = f"try_network(ring, {arguments})"
    in_new_ring = f"try_network(Ring(), {arguments})"
    results = [
        program(code) for code in (attempts, f"in_child(lambda: {attempts})", f"in_child(lambda: {in_new_ring})")
    ]
    assert target.connections() == 0
    control = native(in_new_ring)
    assert target.connections() > 0
    assert "done" in control["connect"]
    assert control["socket"] == ["done"]
    has_bind = 56 in native("Ring().probe()")  # Linux 6.11
    expected = {name: ["EACCES" if has_bind or name not in ("bind", "listen") else "EINVAL"] for name in control}
    assert results == [expected] * 3


def test_the_probe_lists_exactly_what_the_kernel_allows(ring_actor, native):
    program = ring_actor()
    supported, listed = set(native("Ring().probe()")), set(program("Ring().probe()"))
    assert listed == {each for each in supported if each < 64} - CONNECTING - NEVER
    assert supported & set(program("Ring(SQE128).refused()")) == supported - listed
    assert native("Ring(SQE128).refused()") == []


def test_a_program_cannot_get_a_ring_that_escapes_the_restrictions(ring_actor, native):
    program = ring_actor()
    polling, disabled = 1 << 1, 1 << 6
    for flag in (polling, disabled):
        assert native.errno(f"Ring({flag}).close()") is None
        assert program.errno(f"Ring({flag}).close()") == "EINVAL"
    program("ring = Ring(); rule = memory(struct.pack('HB13x', 1, CONNECT))")
    assert program.errno("system_call(REGISTER, ring.fd, RESTRICTIONS, rule, 1)") in ("EBADFD", "EBUSY", "EACCES")
    assert 16 in program("ring.refused()")


def test_without_the_option_there_is_no_ring(actor):
    program = with_rings(actor(options=[]))
    for call in ("SETUP, 1, memory(bytes(120))", "ENTER, -1, 0, 0, 0, 0, 0", "REGISTER, -1, PROBE, 0, 0"):
        assert program.errno(f"system_call({call})") == "ENOSYS"


@pytest.fixture(scope="session")
def inherit(public):
    for name in ("ring.py", "inherit.py"):
        shutil.copyfile(SOURCES / name, public / name)
        (public / name).chmod(0o644)
    return public / "inherit.py"


def _run_with_ring(shared, python, inherit, how, code, options):
    code = f"import sys; sys.path.append({str(inherit.parent)!r}); from ring import *; print(result_of({code}))"
    command = shared.command_line([python, "-S", "-c", code], options=options)
    program = shared.start([python, "-S", str(inherit), how, *command], "inherit", shared.mode.program_owner)
    program.wait()
    return program


def test_an_inherited_ring_is_refused_or_useless(shared, python, inherit):
    enter = "system_call, ENTER, 77, 0, 0, 0, 0, 0"
    refused = _run_with_ring(shared, python, inherit, "descriptor", enter, [OPTION])
    assert refused.returncode == 125, refused
    assert "descriptor 77" in refused.errors()
    assert _run_with_ring(shared, python, inherit, "descriptor", enter, []).output() == "ENOSYS\n"
    enter_registered = "system_call, ENTER, 0, 0, 0, 1 << 4, 0, 0"
    registered = _run_with_ring(shared, python, inherit, "registered", enter_registered, [OPTION])
    assert registered.output() in ("EBADF\n", "EINVAL\n"), registered


def test_a_ring_from_outside_cannot_be_sent_or_taken(ring_actor, native):
    native("ring = Ring(); pair = socket.socketpair()")
    assert native.errno("socket.send_fds(pair[0], [b'x'], [0])") is None
    assert native.errno("socket.send_fds(pair[0], [b'x'], [ring.fd])") == "EINVAL"
    path = f"/proc/{native.pid}/fd/{native('ring.fd')}"
    assert ring_actor().errno(f"os.open({path!r}, os.O_RDWR)") in ("EACCES", "ENXIO")


@pytest.mark.parametrize(
    ("other", "reason"),
    [("--sandbox", "a sandbox"), ("--generator=ptrace", "tracer"), ("--trap-epoll", "epoll")],
)
def test_unsupported_combinations_are_refused_at_the_start(shared, other, reason):
    user = ["--user=64201:64201"] if shared.mode.program_owner.uid == 0 else []  # root cannot have a sandbox
    errors = shared.check(["true"], options=[OPTION, other, *user], status=125).stderr
    assert f"{OPTION} cannot be used with" in errors
    assert reason in errors
