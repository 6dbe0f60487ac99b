"""`appswitch logs`: prints the switch's log. It reads the files directly, so the switch need not answer."""

import logging
import os
import sys
from collections.abc import Iterator
from contextlib import suppress

from appswitch.cli.main import print_result, warn
from appswitch.cli.output import listing
from appswitch.cli.output.formatting import printable
from appswitch.cli.parsing.options import RUN_DIR, Command, Option, Values
from appswitch.control import client, paths
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.linux.isolation import untrusted
from appswitch.switch import logfile


def main(values: Values) -> int:
    min_level = getattr(logging, (values.one("--level") or "debug").upper())
    count, follow = listing.parse_last(values, sys.maxsize), values.flag("--follow")
    path = _log_path(values)
    try:
        for data in read_chunks(path):
            entries = [text for level, text in logfile.entries(data.decode(errors="replace")) if level >= min_level]
            lines = [line for text in entries[max(0, len(entries) - count) :] for line in text.split("\n")]
            if lines and print_result("\n".join(line and printable(line) for line in lines)):
                return 1
            if not follow or not listing.pause(listing.POLL_INTERVAL):
                return 0
            count = sys.maxsize
    except OSError as error:
        raise SwitchError(
            f"cannot read {path} ({error.strerror}): only the switch's user and root can read the log"
        ) from None
    warn("the switch has gone down")
    return 0


def _log_path(values: Values) -> str:
    """Return the path of the running switch's log, or else of the previous one's. Raises SwitchError without either."""
    option = values.one("--run-dir")
    run_dir = client.run_dir_for(option, os.environ, os.geteuid())
    system_dir = RunDir(paths.SYSTEM_RUN_DIR)
    is_explicit = paths.explicit_run_dir(option, os.environ) is not None
    if not is_explicit and not os.path.exists(run_dir.control) and os.path.exists(system_dir.control):
        run_dir = system_dir
    if os.path.exists(run_dir.log) or (os.path.isdir(run_dir.path) and not os.access(run_dir.path, os.X_OK)):
        return run_dir.log
    if os.path.exists(run_dir.control):
        raise SwitchError("the switch runs in the foreground and logs to standard error: look there, or in the journal")
    if values.flag("--follow") or not os.path.exists(run_dir.last_log):
        raise SwitchError(f"no switch is up in {run_dir}: start one with `appswitch up`")
    warn(f"no switch is up in {run_dir}: this is the previous switch's log")
    return run_dir.last_log


def read_chunks(path: str) -> Iterator[bytes]:
    """Yield the whole log, then the complete lines added since the last step. Follow rotation until it is removed."""
    data = b""
    with suppress(FileNotFoundError), open(f"{path}.old", "rb", opener=untrusted.open_file) as old:
        data = old.read()
    with suppress(FileNotFoundError):
        while True:
            with open(path, "rb", opener=untrusted.open_file) as file:
                while paths.is_same_file(file.fileno(), path):
                    lines, _, data = (data + file.read()).rpartition(b"\n")
                    yield lines
                data += file.read()
    yield data


COMMAND = Command(
    "logs",
    "[OPTIONS]",
    "Show the switch's log, or the previous switch's if none is up.",
    (
        Option("--level", "LEVEL", "only lines of this level or higher", ("debug", "info", "warning", "error")),
        Option("--last", "N", "only the last N lines", short="-n"),
        listing.FOLLOW,
        RUN_DIR,
    ),
    main,
    """
The levels are debug, info, warning and error. `up --log-level` chooses which are written. The log consists of two
files of at most 1 MiB, and repeated lines are summarized. Under systemd the journal has the same lines.""",
)
