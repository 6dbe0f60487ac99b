"""Replaces a cluster's keys after a host has lost the right to know them, even while other commands do the same.

The keys that exist when a command starts are *exposed*. It is done once none of them remains, whoever has replaced
them. Commands on one host take turns, so that all that have waited share one replacement.
"""

import base64
import fcntl
import os
import time
from collections.abc import Collection, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import partial

from appswitch.cli.ask import ask_own
from appswitch.cli.parsing.options import Values
from appswitch.cluster.keys import new_secret
from appswitch.cluster.ring import MAX_KEYS, name_of
from appswitch.control import client
from appswitch.control.errors import SwitchError
from appswitch.control.requests import ManageKeys
from appswitch.linux import libc
from appswitch.linux.isolation import untrusted

#: Seconds to let handshakes finish that began before a change of key or address.
SETTLE_TIME = 1.5
#: Seconds to wait for another command. Going ahead without it is slower, but safe.
_TURN_TIMEOUT = 60.0
_MAX_STEPS = 4 * MAX_KEYS
_LOCK_FLAGS = os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW | os.O_NONBLOCK


def next_step(names: Sequence[str], exposed: Collection[str], own: str) -> tuple[str, str] | None:
    """Return the next action and its key, or None if done. `names` has the primary first; `own` is the new key."""
    primary, *others = names
    if primary not in exposed:
        return next((("remove", name) for name in others if name in exposed or name == own), None)
    if own in others:
        return "use", own
    return ("add", own) if len(names) < MAX_KEYS else ("remove", others[-1])


def replace_keys(values: Values, command: str) -> None:
    """Replace all cluster keys. Hosts that are down get the new one when they return.

    Raises SwitchError if a step fails. Its message asks the user to repeat `command`.
    """

    def change(action: str, key: str | None = None) -> list[str]:
        return [row["key"] for row in ask_own(values, ManageKeys(action=action, key=key, force=True))]

    secret = new_secret()
    try:
        exposed, is_settled = change("list"), False
        with _turn(values):
            for _ in range(_MAX_STEPS):
                names = change("list")
                if (step := next_step(names, exposed, name_of(secret))) is None:
                    return
                action, key = step
                if action == "remove" and names[0] not in exposed and not is_settled:
                    time.sleep(SETTLE_TIME)
                    is_settled = True
                    continue
                try:
                    change(action, base64.b64encode(secret).decode() if action == "add" else key)
                except SwitchError:
                    if change("list") == names:  # otherwise another admin has changed the keys meanwhile
                        raise
        raise SwitchError("other hosts keep changing the keys")
    except SwitchError as error:
        raise SwitchError(f"the cluster's key was not replaced ({error}): repeat `{command}`") from None


@contextmanager
def _turn(values: Values) -> Iterator[None]:
    """Wait until no other command replaces keys through this switch, and keep them waiting during the block."""
    run_dir = client.run_dir_for(values.one("--run-dir"), os.environ, os.geteuid())
    deadline = time.monotonic() + _TURN_TIMEOUT
    with ExitStack() as stack:
        with suppress(OSError):
            create = partial(os.open, f"{run_dir.state}/keys.lock", _LOCK_FLAGS, 0o600)
            # Root may name another user's run directory, where that user decides what the path means.
            lock = stack.enter_context(libc.closing_fd(untrusted.call_as(os.lstat(run_dir.path).st_uid, create)))
            while time.monotonic() < deadline:
                with suppress(BlockingIOError):
                    fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    break
                time.sleep(0.1)
        yield
