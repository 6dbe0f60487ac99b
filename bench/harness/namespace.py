"""An anonymous network namespace. A sleeping process holds it, so it disappears however the run ends.

Unlike the tests' `support.hosts.Namespace`, it can belong to a user namespace. pasta and slirp4netns need that, and so
does a bridge that an ordinary user measures.
"""

import os
from pathlib import Path

from .lab import need
from .procs import Procs, Unavailable, until


class Namespace:
    """A network namespace with `lo` up. Prefix a command with `enter` to run it inside."""

    def __init__(self, procs: Procs, parent: Namespace | None = None, *, rootless: bool = False) -> None:
        """Create the namespace. Without root, it belongs to the user namespace of `parent`, or to a new one.

        With `rootless` it always gets a new user namespace, like a rootless container.
        Raises Unavailable if a tool or the permission is missing.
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
        # Reuse TIME_WAIT ports, as loopback does by default. Otherwise short connections exhaust them within seconds.
        self.sysctl("net.ipv4.tcp_tw_reuse=1")

    def _exists(self) -> bool:
        if self._holder.poll() is not None:
            raise Unavailable("a network namespace could not be made (no permission?)")
        # Once the holder has executed `sleep`, it is in its namespace and its user is mapped.
        return Path(f"/proc/{self.pid}/comm").read_text().strip() == "sleep"

    def ip(self, command: str) -> str:
        """Run ip(8) in the namespace and return its output."""
        return self._procs.run([*self.enter, "ip", *command.split()])

    def sysctl(self, setting: str) -> None:
        """Apply a NAME=VALUE below `net` in the namespace, if the kernel has that setting."""
        name, value = setting.split("=")
        path = "/proc/sys/" + name.replace(".", "/")
        self._procs.run([*self.enter, "sh", "-c", f"test ! -e {path} || echo {value} >{path}"])

    def close(self) -> None:
        """Release the namespace before the run ends."""
        self._procs.stop(self._holder)
