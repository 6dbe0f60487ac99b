"""Runs `appswitch up ARGUMENTS` for a switch without features, whose processes cannot import any."""

import sys
from types import SimpleNamespace

import appswitch
from appswitch.switch.features import Features

appswitch.assembly = SimpleNamespace(FEATURES=Features())
sys.modules["appswitch.assembly"] = appswitch.assembly

import appswitch.cli.new_switch  # noqa: E402  (it must find the assembly above)
from appswitch.cli.main import main  # noqa: E402

# Commands may import features, so forget what this one has loaded. None makes each later import fail.
for name in [name for name in sys.modules if name.startswith("appswitch.features.")]:
    del sys.modules[name]
sys.modules["appswitch.features"] = None

sys.argv.insert(1, "up")
sys.exit(main())
