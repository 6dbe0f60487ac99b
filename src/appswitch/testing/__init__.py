"""Starts programs in a private network, and injects faults between them, for tests (docs/guides/testing.md).

    with Network() as network:
        network.start(["redis-server", "--protected-mode", "no"], name="db", ready=6379)
        network.run(["redis-cli", "-h", "db", "ping"], check=True)

`network.py` is the API, and `process.py`, `application.py` and `fault.py` are the handles that it returns. A caller
that runs under AppSwitch can neither start programs nor change the switch, so a *manager* process outside does both
(`manager.py`, `manager_client.py`). Its parent removes whatever is left when the manager ends (`reaper.py`).

`pytest_plugin/` builds on this API. Pytest loads it, and with it this module, in every run. So the imports are lazy.
"""

import sys

lazy from appswitch.control.errors import SwitchError

if sys.platform == "linux":
    lazy from appswitch.testing.application import RunningApp
    lazy from appswitch.testing.fault import ActiveFault
    lazy from appswitch.testing.network import Network
    lazy from appswitch.testing.options import RunOptions
    lazy from appswitch.testing.process import NotReadyError, RunningProgram
else:
    lazy from appswitch.testing.other_systems import (
        ActiveFault,
        Network,
        NotReadyError,
        RunningApp,
        RunningProgram,
        RunOptions,
    )

__all__ = ["ActiveFault", "Network", "NotReadyError", "RunOptions", "RunningApp", "RunningProgram", "SwitchError"]
