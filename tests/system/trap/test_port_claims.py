"""The files in which workers claim ports."""

import fcntl
import os
import socket
from types import SimpleNamespace

import pytest

from appswitch.linux.libc import closing_fd
from appswitch.model.address import ANY4, pack
from appswitch.model.identity import Identity
from appswitch.trap.addresses import port_claims
from appswitch.trap.options import ProgramOptions
from appswitch.trap.program import Failure

VIP = pack("100.64.0.1")


@pytest.fixture
def directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return tmp_path / "state/ports" / VIP.hex()


def program(number):
    identity = Identity("web", VIP, (), os.geteuid())
    options = ProgramOptions(exclusive_ports=True)
    return SimpleNamespace(
        number=number, members={number}, identity=identity, options=options, container=None, group=int
    )


def claim(claims, number, sock, port):
    call = SimpleNamespace(tid=os.getpid(), a0=sock.fileno())
    with claims.claiming(program(number), call, sock, port_claims.binding_for(sock, (ANY4, port))):
        pass


def test_no_other_worker_can_claim_during_a_check(directory):
    checks = []

    def check(*arguments):
        with closing_fd(os.open(directory, os.O_RDONLY)) as other, pytest.raises(BlockingIOError):
            fcntl.flock(other, fcntl.LOCK_EX | fcntl.LOCK_NB)
        checks.append(arguments)

    claims = port_claims.PortClaims(lambda *_: ([], False))
    claims.check = check
    with socket.socket() as sock:
        claim(claims, 1, sock, 80)
    assert checks


def test_closed_sockets_and_exited_programs_leave_nothing(directory):
    claims = port_claims.PortClaims(lambda *_: ([], False))
    with socket.socket() as kept, socket.socket() as rival:
        claim(claims, 1, kept, 80)
        for port in range(1000, 1500):
            with socket.socket() as sock:
                claim(claims, 1, sock, port)
        with pytest.raises(Failure):
            claim(claims, 2, rival, 80)
    assert sum(file.stat().st_size for file in directory.iterdir()) < 200 * port_claims._RECORD.size
    claims.forget_program(program(1))
    assert not directory.exists()
