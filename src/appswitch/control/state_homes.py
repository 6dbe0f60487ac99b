"""Lists a user's *state homes*, the directories for files that outlive a switch (`paths.user_state`).

HOME and XDG_STATE_HOME choose the state home, so cron or `su` may have another than the login shell. A command that
uses one therefore records it in places that depend on neither: the run directory, and the account's own state home.
"""

import hashlib
import os
import pwd
from collections.abc import Iterable, Mapping
from contextlib import suppress

from appswitch.control import paths
from appswitch.control.paths import RunDir
from appswitch.model.sandbox.user_folders import STATE_LINKS


def known(environ: Mapping[str, str], run_dirs: Iterable[RunDir]) -> list[str]:
    """Return the real paths of this user's state homes, starting with that of `environ`."""
    account = _of_account()
    homes = [*account]
    for folder in (*account, *(run_dir.state for run_dir in run_dirs)):
        homes += _recorded_in(folder).values()
    return list(dict.fromkeys(map(os.path.realpath, [paths.user_state(environ), *filter(_is_own, homes)])))


def record(home: str, run_dir: RunDir, *, permanently: bool) -> None:
    """Let other shells find a state home while this switch is up, or `permanently`. Unwritable places are skipped."""
    account = _of_account()
    if home in map(os.path.realpath, account):
        return
    name = hashlib.sha256(os.fsencode(home)).hexdigest()[:16]
    for folder in [*filter(_is_own, [run_dir.state]), *(account if permanently else ())]:
        with suppress(OSError):
            for link, target in _recorded_in(folder).items():
                if not os.path.lexists(target) and target != home:
                    os.unlink(link)
        with suppress(OSError):
            os.makedirs(folder, 0o700, exist_ok=True)
            os.makedirs(f"{folder}/{STATE_LINKS}", 0o700, exist_ok=True)
            os.symlink(home, f"{folder}/{STATE_LINKS}/{name}")


def _of_account() -> list[str]:
    """Return the default state home for the account's home folder, or nothing if the user owns no such folder."""
    try:
        home = pwd.getpwuid(os.geteuid()).pw_dir
    except KeyError:
        return []
    return [paths.user_state({"HOME": home})] if os.path.isabs(home) and _is_own(home) else []


def _recorded_in(folder: str) -> dict[str, str]:
    """Map the links that this user has made in a folder to their targets."""
    found = {}
    with suppress(OSError), os.scandir(f"{folder}/{STATE_LINKS}") as entries:
        for entry in entries:
            with suppress(OSError):
                if entry.stat(follow_symlinks=False).st_uid == os.geteuid():
                    found[entry.path] = os.readlink(entry.path)
    return found


def _is_own(path: str) -> bool:
    try:
        return os.stat(path).st_uid == os.geteuid()
    except OSError:
        return False
