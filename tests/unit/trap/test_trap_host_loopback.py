"""A connect() to the machine's localhost is checked again after its handshake: the port may have changed hands."""

import errno
from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest

from appswitch.model.address import pack
from appswitch.model.routing.host_loopback import MACHINE, SWITCH, HostRoute, MachinePort
from appswitch.model.routing.results import Direct, Refuse
from appswitch.table.own_ports import BOUND, USED
from appswitch.trap.calls import host_loopback
from appswitch.trap.transports.attempt import Attempt


@pytest.mark.parametrize(
    ("listener", "use", "is_delivered"), [(MACHINE, USED, True), (SWITCH, USED, False), (MACHINE, BOUND, False)]
)
def test_a_port_that_changes_hands_during_the_connect_is_refused(monkeypatch, listener, use, is_delivered):
    to, refusal, delivered = MachinePort(pack("127.0.0.1"), 5432, MACHINE), Refuse("nothing listens"), []
    attempt = MagicMock()
    attempt.__class__ = Attempt
    attempt.program.container = attempt.program.options.health = None
    attempt.worker.machine_ports.lookup.return_value = to
    attempt.worker.machine_ports.listener.return_value = listener
    attempt.worker.table.own_ports.get.return_value = SimpleNamespace(kind=use)

    def connect(_attempt, _address, _port, _flow, check):
        check(None, errno.EINPROGRESS)
        delivered.append(True)

    monkeypatch.setattr(host_loopback.host_loopback, "decide", lambda *_: HostRoute(Direct(None, None)))
    monkeypatch.setattr(host_loopback.egress, "connect", connect)
    result = host_loopback.connect(attempt, to.address, to.port, refusal)
    assert (result, delivered) == ((None, [True]) if is_delivered else (refusal, []))
