"""The files of *orphans*: listeners that are still open, although no running program is known to have them.

An orphan is on its way to a successor, or in a descriptor store such as systemd's. It has no row in the service table,
so the supervisor saves its last row in a file, from which workers learn whose it is. A second file is a link to its
Unix socket.
"""

import os
from contextlib import suppress
from pathlib import Path

from appswitch.model.service import Service
from appswitch.table.codec import encode_service, read_service


def socket_path(run_dir: str, cookie: int) -> str:
    return f"{run_dir}/state/orphan-{cookie}"


def _row_path(run_dir: str, cookie: int) -> Path:
    return Path(f"{socket_path(run_dir, cookie)}.row")


def save(run_dir: str, row: Service) -> None:
    """Create the files of an orphan. Raises OSError, and then leaves none."""
    remove(run_dir, row.cookie)
    try:
        os.link(f"{run_dir}/{row.listener}", socket_path(run_dir, row.cookie))
        _row_path(run_dir, row.cookie).write_bytes(encode_service(row))
    except OSError:
        remove(run_dir, row.cookie)
        raise


def read(run_dir: str, cookie: int) -> Service | None:
    """Return the last row of the orphan with this SO_COOKIE, or None if there is none."""
    try:
        return read_service(_row_path(run_dir, cookie).read_bytes())
    except OSError, ValueError:
        return None


def remove(run_dir: str, cookie: int) -> None:
    for path in (_row_path(run_dir, cookie), socket_path(run_dir, cookie)):
        with suppress(OSError):
            os.unlink(path)
