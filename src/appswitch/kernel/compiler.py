"""A stub that upgrades a switch of 0.3.0 or 0.4.0 when it starts its compiler. See `installation/released.py`."""

import appswitch.installation.released  # noqa: F401
