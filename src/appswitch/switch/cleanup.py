"""Removes the run directory of a switch that has stopped."""

import os
from contextlib import suppress

from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir, is_lock, wipe
from appswitch.switch import unserved_programs


def remove_run_dir(run_dir: RunDir, lock: int) -> None:
    """Remove the switch's files, if `lock` is still the directory's lock. The directory stays if it has other files.

    The log and the list of programs that are still running are saved next to the directory.
    """
    if not is_lock(run_dir, lock):
        return  # it was already removed, and may belong to another switch by now
    for save in (unserved_programs.save_survivors, _save_log):
        with suppress(OSError):  # the disk is full, or the parent directory is not writable
            save(run_dir)
    for _ in range(3):  # a process that is still answering a query may recreate a lock file
        try:
            wipe(run_dir, keep_log=False)
            os.unlink(run_dir.lock)
            os.rmdir(run_dir.path)
        except SwitchError:
            continue
        except OSError:
            pass  # the directory has other files
        return


def _save_log(run_dir: RunDir) -> None:
    """Move the log, joined with its rotated part, next to the run directory. Raises OSError."""
    if not os.path.exists(run_dir.log):
        return
    old = f"{run_dir.log}.old"
    if os.path.exists(old):
        with open(run_dir.log, "rb") as last, open(old, "ab") as combined:
            combined.write(last.read())
        os.replace(old, run_dir.last_log)
    else:
        os.replace(run_dir.log, run_dir.last_log)
