"""A stub that upgrades a switch of 0.1.0 to 0.4.0 when it starts its router or answers `trust`.

See `installation/released.py`. The router is in the package `appswitch.router`.
"""

import appswitch.installation.released  # noqa: F401
