"""A host whose resolver file is in a directory that a test can replace."""

import subprocess
from collections.abc import Mapping, Sequence
from typing import Any

from support import modes
from support.hosts import Host
from support.modes import Person
from support.needs import need
from support.program import Program
from support.switch import Switch


class HostWithDirectory(Host):
    """Everything that is started on it sees a copy of /etc, in which files may be replaced, and another /run."""

    def __init__(self, *words: Any) -> None:
        super().__init__(*words)
        self.etc, self.var = self.base / "etc", self.base / "var"
        subprocess.run(["cp", "-a", "/etc", self.etc], check=True)
        for name in ("nscd", "systemd/resolve"):
            (self.var / name).mkdir(parents=True)
        for name in ("resolv.conf", "hosts"):
            (self.etc / name).unlink(missing_ok=True)

    def start(
        self, argv: Sequence[str], label: str, person: Person, env: Mapping[str, str] | None = None, **popen: Any
    ) -> Program:
        script = f'mount --bind {self.etc} /etc && mount --bind {self.var} /run && exec "$@"'
        words = [need("unshare"), "--mount", "sh", "-c", script, "sh", *self.namespace.enter(person), *argv]
        return Switch.start(self, words, label, modes.MYSELF, env, **popen)  # nsenter(1) changes the user

    def replace(self, name: str, text: str) -> None:
        """By rename(2), as network managers do."""
        (self.etc / "new").write_text(text)
        (self.etc / "new").replace(self.etc / name)
