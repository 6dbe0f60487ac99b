"""A suite in which only some tests need AppSwitch."""

import os
import signal
import socket

import pytest

from appswitch.testing import Network


@pytest.mark.appswitch(host_ports=[5432])
def test_outside() -> None:
    assert "PYTEST_APPSWITCH" not in os.environ


def test_private(appswitch: Network) -> None:
    assert socket.gethostbyname("tests").startswith("100.")


def test_endless(appswitch_session: Network) -> None:
    print("is running", flush=True)
    signal.pause()
