"""Upgrades a running switch of version 0.2.0 to 0.4.0 that tries to load a part of this version.

Those switches import their API, router, gateway and compiler only when they fork that process. After pip has replaced
the files, the process would mix two versions, and crash. So each of these entry points imports this module first. In
an old switch, it runs `appswitch up --upgrade`, and the new switch then starts the process. Elsewhere it does nothing.
"""

import sys

#: Modules that no longer exist. Switches up to 0.3.0 have loaded the first, and those of 0.4.0 the second.
_FORMER_MODULES = ("appswitch.switch.wire", "appswitch.relay.loopback_rules")
_RUN_COMMAND = "import sys; sys.path.insert(0, sys.argv.pop(1)); from appswitch.__main__ import main; sys.exit(main())"


def _upgrade_switch() -> None:
    """Run the upgrade, which ends this process. If it fails, its error is in the switch's log, and this returns."""
    import logging
    import os
    import subprocess

    logging.getLogger("appswitch.supervisor").warning("another version has replaced this one's files; upgrading to it")
    path = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
    run_dir = os.getcwd()  # the supervisor's working directory
    command = [sys.executable, "-P", "-c", _RUN_COMMAND, path, "up", "--upgrade", "--keep-settings"]
    subprocess.run([*command, "--run-dir", run_dir], stdin=subprocess.DEVNULL, start_new_session=True, check=False)


if any(name in sys.modules for name in _FORMER_MODULES):
    _upgrade_switch()
