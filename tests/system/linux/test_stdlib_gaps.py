"""A Python that was built for old kernels lacks some names."""

from collections.abc import Callable

import pytest

from support import modes
from support.switch import Switch

LACKING = """
import os, signal
for name in ("pidfd_open", "P_PIDFD", "memfd_create", "MFD_ALLOW_SEALING", "pidfd_send_signal"):
    vars(os).pop(name, None), vars(signal).pop(name, None)
"""
CONNECT = (
    "import socket; server = socket.create_server(('', 80)); socket.create_connection(('me', 80)); server.accept()"
)


@pytest.mark.parametrize("mode", modes.possible()[:1], ids=str, indirect=True)
def test_the_switch_works_without_them(new_switch: Callable[..., Switch], tmp_path, python: str) -> None:
    (tmp_path / "sitecustomize.py").write_text(LACKING)
    switch = new_switch(env={"PYTHONPATH": str(tmp_path)})
    switch.up()
    switch.up("--upgrade")
    switch.check([python, "-c", f"{CONNECT}; import os; assert not hasattr(os, 'P_PIDFD')"], name="me", status=0)
