"""Builds the deb of the previous release, with that release's own tools and the distribution's Python."""

import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from external.installed.systems import CHECKOUT
from support import needs
from support.offline import host_network

_BUILD = """
from pathlib import Path
from packages import python, system
system.deb(python.build(Path("work"), Path("dist").absolute()), Path("work/deb"), "1", Path("dist"))
"""
_TOOLS = ("build", "auditwheel", "wheel", "lmdb", "msgpack", "cryptography", "h11", "idna", "python-dotenv", "rich")


def deb() -> Path:
    """Return its path. It is kept for the next run."""
    kept = CHECKOUT / f"build/previous/{needs.RELEASED_COMMIT}.deb"
    if not kept.exists():
        with tempfile.TemporaryDirectory() as folder, host_network():
            needs.extract(Path(folder), ".")
            python = f"{folder}/venv/bin/python"
            for command in (
                ["/usr/bin/python3", "-m", "venv", "--without-pip", "venv"],
                [sys.executable, "-m", "pip", "--python", python, "install", "-qq", "-crequirements-dev.txt", *_TOOLS],
                ["env", f"PYTHONPATH={folder}/src:{folder}/tools", python, "-c", _BUILD],
            ):
                subprocess.run(command, cwd=folder, check=True)
            [built] = Path(folder).glob("dist/*.deb")
            kept.parent.mkdir(parents=True, exist_ok=True)
            shutil.move(built, kept)
    return kept
