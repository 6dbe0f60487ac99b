"""Makes a wheel's launcher the interpreter of the `appswitch` script that pip or uv has written.

A wheel cannot do that itself: the installer writes the script's first line, and runs none of the package's code. So
the command does it when its owner first runs it. Each installation writes a new script, and uninstalling removes it.
"""

import base64
import csv
import hashlib
import io
import os
from contextlib import suppress
from pathlib import Path

from appswitch import __version__
from appswitch.launch import launcher

#: The files of other installers, such as a distribution's package manager, must stay as they are. pipx uses these.
_INSTALLERS = ("pip", "uv")


def adopt(command: str, site: Path = launcher.SITE) -> None:
    """Rewrite the script if this user has installed it with the package in `site`. Otherwise leave it as it is."""
    metadata = site / f"appswitch-{__version__}.dist-info"
    with suppress(OSError, ValueError, csv.Error):
        script = Path(command).resolve()
        if script.stat().st_uid != os.geteuid() or (metadata / "INSTALLER").read_text().strip() not in _INSTALLERS:
            return
        if not os.access(site / launcher.PACKAGED, os.X_OK):
            return
        line = launcher.first_line(site / launcher.PACKAGED, launcher.python_of(script))
        rows = list(csv.reader(io.StringIO((metadata / "RECORD").read_text())))
        for row in rows:
            if row and Path(row[0]).name == script.name and (site / row[0]).resolve() == script:
                text = line + launcher.script_body(str(site)).encode()
                launcher.replace_file(script, text)
                row[1:] = _digest(text), str(len(text))
                launcher.replace_file(metadata / "RECORD", _record(rows))


def _digest(text: bytes) -> str:
    return "sha256=" + base64.urlsafe_b64encode(hashlib.sha256(text).digest()).decode().rstrip("=")


def _record(rows: list[list[str]]) -> bytes:
    text = io.StringIO()
    csv.writer(text, lineterminator="\n").writerows(rows)
    return text.getvalue().encode()
