"""A network namespace without a name: it belongs to one sleeping process, and ends with it however the run ends."""

from __future__ import annotations

import os
from pathlib import Path

from .lab import need
from .procs import Procs, Unavailable, until


class Namespace:
    """A namespace with `lo` up; a command that is to run in it begins with `enter`."""

    def __init__(self, procs: Procs, parent: Namespace | None = None, *, rootless: bool = False) -> None:
        """An ordinary user gets it in a user namespace: that of `parent`, or a new one.

        `rootless`: with a new user namespace in any case, as a rootless container has it.
        Raises Unavailable when a tool or the permission is missing.
        """
        need("unshare", "nsenter", "ip")
        root = os.geteuid() == 0
        new_user = ["--user", "--map-root-user"] if rootless or not (root or parent) else []
        self._procs = procs
        self._holder = procs.spawn([*(parent.enter if parent else []), "unshare", *new_user, "--net", "sleep", "inf"])
        self.pid = self._holder.pid
        user = [] if root else ["--user", "--preserve-credentials"]
        self.enter = ["nsenter", f"--target={self.pid}", *user, "--net", "--"]
        until(self._exists, "a new network namespace")
        self.ip("link set lo up")
        # Loopback does this by default. Without it, a client of short connections runs out of ports within seconds.
        procs.run([*self.enter, "sh", "-c", "echo 1 >/proc/sys/net/ipv4/tcp_tw_reuse"])

    def _exists(self) -> bool:
        if self._holder.poll() is not None:
            raise Unavailable("a network namespace could not be made (no permission?)")
        # It is in its namespace, with its user mapped, once it has become `sleep`.
        return Path(f"/proc/{self.pid}/comm").read_text().strip() == "sleep"

    def ip(self, command: str) -> str:
        """Run ip(8) inside."""
        return self._procs.run([*self.enter, "ip", *command.split()])

    def close(self) -> None:
        """Release it before the run ends."""
        self._procs.stop(self._holder)
