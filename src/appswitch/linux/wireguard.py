"""A stub with which a switch of 0.3.0 or 0.4.0 removes its tunnel when it stops. See `installation/released.py`.

It runs `network/wireguard.py` in a new interpreter, which has no module of the old version.
"""

import subprocess
import sys

from appswitch.installation.contents import PATH

_REMOVE = (
    "import sys; sys.path.insert(0, sys.argv[1]); from appswitch.linux.network import wireguard; "
    "wireguard.WireGuardDevice(*sys.argv[2:]).remove()"
)


class TunnelError(Exception):
    """The tunnel could not be removed."""


class WireGuardDevice:
    """The tunnel device. `network` is the range of all tunnel addresses."""

    def __init__(self, name: str, network: str) -> None:
        self._command = [sys.executable, "-P", "-c", _REMOVE, PATH, name, str(network)]

    def remove(self) -> None:
        """Delete the device with its route and rules. Raises TunnelError."""
        try:
            subprocess.run(self._command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=True)
        except OSError as error:
            raise TunnelError(str(error)) from None
        except subprocess.CalledProcessError as error:
            raise TunnelError(error.stderr.strip().rpartition("\n")[2]) from None


#: The name that 0.3.0 uses.
Device = WireGuardDevice
