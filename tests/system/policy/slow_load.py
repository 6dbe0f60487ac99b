"""Makes a switch load its policy slowly."""

import fcntl
from contextlib import contextmanager


@contextmanager
def slow_policy_load(host):
    with open(host.run_dir / "state/policy.lock", "wb") as lock:
        host.mode.switch_owner.give(lock.name)
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield
