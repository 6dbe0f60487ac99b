"""Published ports, as far as they can be looked at without a program (trap/inbound/published_arrivals.py)."""

import logging
import socket
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from appswitch.model.address import pack
from appswitch.model.identity import Identity
from appswitch.model.options.exposure import LISTEN_WARNING_DELAY, Exposure
from appswitch.trap.inbound.full_listeners import FullListeners
from appswitch.trap.inbound.published_arrivals import PublishedPorts
from appswitch.trap.network import HOST_NETWORK


def test_an_unserved_published_port_is_logged_after_a_delay(caplog: pytest.LogCaptureFixture) -> None:
    exposure = Exposure("127.0.0.1", 8098, 81)
    program: Any = SimpleNamespace(
        container=None,
        network=HOST_NETWORK,
        number=7,
        identity=Identity("web", pack("100.64.1.1"), (), 0),
        options=SimpleNamespace(expose=(exposure,)),
    )
    timers: list[tuple[float, Any]] = []
    worker: Any = SimpleNamespace(
        programs={7: program},
        table=SimpleNamespace(version=lambda: 1, lookup=lambda *_: ([], False), services=lambda _: []),
        events=SimpleNamespace(call_later=lambda *timer: timers.append(timer), unwatch=lambda *_: None),
        listeners=SimpleNamespace(vigilant=False),
        handle_fd_shortage=None,
    )
    with socket.socket() as port:
        PublishedPorts(FullListeners(Mock())).publish(worker, program, {exposure.places()[0]: port.detach()})
    [(moment, look)] = timers
    assert 0 < moment <= LISTEN_WARNING_DELAY
    with caplog.at_level(logging.WARNING):
        look()
        worker.programs.clear()  # it has ended
        look()
    [line] = caplog.messages
    assert line.startswith("web (program 7): nothing answers at port 8098 of the host")
