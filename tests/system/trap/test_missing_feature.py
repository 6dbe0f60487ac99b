"""A worker refuses a program that needs a feature for which it has no extension."""

import errno
import os
import socket
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest

from appswitch.control.channel import messages
from appswitch.linux.arch import NUMBERS
from appswitch.linux.sockets import sock_diag
from appswitch.linux.syscalls.seccomp import Call
from appswitch.model.address import pack
from appswitch.model.containers.container import Container
from appswitch.model.identity import Identity
from appswitch.model.options.exposure import BY_HOST, PublishedSocket
from appswitch.table.store import Table
from appswitch.trap.generators.seccomp import SeccompGenerator
from appswitch.trap.loop import WorkerLoop
from appswitch.trap.options import KERNEL, ProgramOptions, WorkerSettings
from appswitch.trap.supervisor_link import SupervisorLink

#: A call that a served program may always make.
EPOLL_CREATE = Call._make([0] * len(Call._fields))._replace(tid=os.getpid(), nr=NUMBERS["epoll_create1"])


@pytest.fixture
def loop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[WorkerLoop]:
    """A worker without extensions, in this process."""
    monkeypatch.chdir(tmp_path)
    for name in ("table", "stats", "state", "l"):
        os.mkdir(name)
    Table(f"{tmp_path}/table").close()
    supervisor, line = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with supervisor, line:
        made = WorkerLoop(SupervisorLink(line), WorkerSettings(str(tmp_path), 0, 1), ())
        yield made
        made._worker.table.close()


def answers(
    loop: WorkerLoop,
    options: ProgramOptions | None = None,
    container: Container | None = None,
    place: PublishedSocket | None = None,
) -> Mock:
    """Attach a program, make one call, and return the generator that has received the answer."""
    places = [place] if place else []
    loop._attach(
        messages.AttachProgram(
            number=1,
            identity=Identity("web", pack("100.64.1.2"), (), os.geteuid()),
            options=(options or ProgramOptions()).message(),
            again=False,
            listener=os.eventfd(0),
            diag=sock_diag.open_socket().detach(),
            acceptors=[socket.create_server(("127.0.0.1", 0)).detach()],
            places=places,
            ports=[socket.socket().detach() for _ in places],
            trace=None,
            runner=None,
            container=container,
            engine=None,
        )
    )
    program = loop._worker.programs[1]
    real = program.generator
    generator = program.generator = Mock(SeccompGenerator)
    loop._answer(program, EPOLL_CREATE)
    loop._events.send_answers()
    program.generator = real
    return generator


def test_an_ordinary_program_needs_no_extension(loop: WorkerLoop) -> None:
    answers(loop).proceed.assert_called_once_with(EPOLL_CREATE)
    assert loop._by_fd


@pytest.mark.parametrize(
    ("needs", "feature"),
    [
        ({"container": Container("id", "", "172.17.0.2", None, engine_namespace=1)}, "containers"),
        ({"options": ProgramOptions(generator=KERNEL)}, "the kernel generator"),
        ({"place": PublishedSocket("127.0.0.1", 8080, BY_HOST)}, "opened ports"),
    ],
)
def test_the_calls_of_a_program_that_needs_one_fail(
    loop: WorkerLoop, caplog: pytest.LogCaptureFixture, needs: dict, feature: str
) -> None:
    answers(loop, **needs).reply.assert_called_once_with(EPOLL_CREATE, 0, errno.ENOSYS)
    assert not loop._by_fd  # the compiled core would answer the calls of these
    assert f"program 1 is refused: this switch runs without {feature}" in caplog.text
    loop._stop_receiving(program := loop._worker.programs[1])
    loop._detach(program)
    assert not loop._worker.programs
