"""Finds the machine's own addresses, at which a test can serve what programs see as the outside."""

import json
import subprocess

from .needs import need


def addresses() -> dict[str, str]:
    """This machine's own addresses, one of a family; what `lo` has may be another run's, and go."""
    found: dict[str, str] = {}
    for link in json.loads(subprocess.run([need("ip"), "-j", "addr"], capture_output=True, check=True).stdout):
        for info in link["addr_info"] if link["ifname"] != "lo" else ():
            if info["scope"] == "global" and not info.get("tentative"):
                found.setdefault("v4" if info["family"] == "inet" else "v6", info["local"])
    return found
