"""Removes the run directory of a switch that has ended."""

from __future__ import annotations

import os

from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir, is_lock, wipe
from appswitch.switch import unserved_programs


def remove_run_dir(run_dir: RunDir, lock: int) -> None:
    """Remove all of it that is ours, who hold `lock`; the directory itself stays when something else is in it.

    The log stays beside the directory, and a list of the programs that run on.
    """
    if not is_lock(run_dir, lock):
        return  # it was removed already, and may be another switch's by now
    for keep in (unserved_programs.note, _keep_log):
        try:
            keep(run_dir)
        except OSError:
            pass  # no room, or nothing may be put there
    for _ in range(3):  # a process that still answers a query may make a lock file meanwhile
        try:
            wipe(run_dir, keep_log=False)
            os.unlink(run_dir.lock)
            os.rmdir(run_dir.path)
        except SwitchError:
            continue
        except OSError:
            pass
        return


def _keep_log(run_dir: RunDir) -> None:
    """Put the log, with the part that it continues, beside the run directory. OSError."""
    if not os.path.exists(run_dir.log):
        return
    old = f"{run_dir.log}.old"
    if os.path.exists(old):
        with open(run_dir.log, "rb") as last, open(old, "ab") as whole:
            whole.write(last.read())
        os.replace(old, run_dir.last_log)
    else:
        os.replace(run_dir.log, run_dir.last_log)
