"""Upgrades a running switch of version 0.1.0 to 0.4.0 that tries to load a part of this version.

Those releases do not pin their installation, and import some modules only when they need them. After an installer has
replaced the files, they find whatever this version has at the same path:

- A module that they import in a forked process imports this one first, which runs `appswitch up --upgrade`. The new
  switch then starts the process. These are `gateway/context.py`, `switch/api/server.py`, and the stubs
  `switch/router.py` and `kernel/compiler.py`.
- The supervisor cannot wait for its own upgrade, so the stubs that it imports do the work without loading anything else
  of this version: `trust.py` and `linux/wireguard.py`.

In a process of this version, importing this module does nothing. tests/unit/installation derives the list of paths from
the released commits.
"""

import sys

from appswitch.installation.contents import PATH

#: Modules that only released switches have loaded: the first those up to 0.3.0, and the second those of 0.4.0.
_FORMER_MODULES = ("appswitch.switch.wire", "appswitch.relay.loopback_rules")
_RUN_COMMAND = "import sys; sys.path.insert(0, sys.argv.pop(1)); from appswitch.__main__ import main; sys.exit(main())"


def _upgrade_switch() -> None:
    """Run the upgrade, which ends this process. If it fails, its error is in the switch's log, and this returns."""
    import logging
    import os
    import subprocess

    logging.getLogger("appswitch.supervisor").warning("another version has replaced this one's files; upgrading to it")
    run_dir = os.getcwd()  # the supervisor's working directory
    command = [sys.executable, "-P", "-c", _RUN_COMMAND, PATH, "up", "--upgrade", "--keep-settings"]
    subprocess.run([*command, "--run-dir", run_dir], stdin=subprocess.DEVNULL, start_new_session=True, check=False)


if any(name in sys.modules for name in _FORMER_MODULES):
    _upgrade_switch()
    raise ImportError("another version has replaced this one's files: run `appswitch up --upgrade`")
