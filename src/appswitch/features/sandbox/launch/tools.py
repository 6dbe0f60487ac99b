"""Makes the tools on PATH readable in a sandbox, with the files that they need, but not the credentials beside them.

An installer such as nvm, uv or rustup puts a `bin` folder on PATH. The folder above it also has the tool's libraries,
and often its settings and tokens. So only the entries named here are added.
"""

from __future__ import annotations

import os

from appswitch.features.sandbox.launch import paths
from appswitch.model.sandbox.layout import PRIVATE, SandboxLayout

#: What a tool needs beside its `bin` folder.
_BESIDE_BIN = ("lib", "lib64", "libexec", "include", "share", "ssl/cacert.pem", "pyvenv.cfg")
#: What pyenv, rbenv, asdf and mise need beside their `shims` folder.
_BESIDE_SHIMS = ("bin", "libexec", "plugins", "pyenv.d", "rbenv.d", "versions", "version", "installs")
#: Go and a JDK keep nothing but their own files in the folder that has one of these.
_WHOLE_INSTALLATIONS = ("go.env", "lib/jrt-fs.jar")
_NODE_MODULES = "/node_modules/"


class Tools:
    """Adds tools to a layout. `environment` is the user's, and `home` the user's home folder."""

    def __init__(self, layout: SandboxLayout, environment: dict[str, str], home: str) -> None:
        self._layout = layout
        self._environment = environment
        self._home = home
        self._seen: set[str] = set()

    def add_path(self) -> None:
        """Add each folder of PATH, and the toolchains that a project's own files select."""
        for folder in self._environment.get("PATH", "").split(":"):
            if folder.startswith("/"):
                self.add_folder(folder)
        data = self._environment.get("XDG_DATA_HOME") or f"{self._home}/.local/share"
        rustup = self._environment.get("RUSTUP_HOME") or f"{self._home}/.rustup"
        for path in (f"{data}/uv/python", f"{rustup}/toolchains", f"{rustup}/settings.toml"):
            paths.offer(self._layout, path)

    def add_folder(self, path: str) -> None:
        """Add a folder of programs, its installation, and the programs to which its links lead."""
        folder = paths.find(self._layout, path)
        if folder is None or folder in self._seen:
            return
        self._seen.add(folder)
        if self._layout.is_visible(folder) and folder.startswith(("/usr/bin", "/usr/sbin")):
            return  # the distribution's links stay in its own folders, and there are hundreds
        entries = paths.list_folder(folder)
        if not any(_is_program(entry.path) for entry in entries):
            return
        if os.path.basename(folder) == "shims":
            self._add_shims(folder)
        else:
            self._layout.offer(folder)
        if not self._layout.is_visible(folder) and folder not in self._layout.copies:
            return
        self._add_installation(folder)
        for entry in entries:
            if entry.is_symlink():
                self.add_program(entry.path)

    def add_program(self, path: str) -> None:
        """Add one executable file, with its installation or its npm package."""
        if not _is_program(path) or (program := paths.find(self._layout, path)) is None:
            return
        folder = os.path.dirname(program)
        if self._layout.is_visible(program) or folder in self._layout.copies:
            return
        if _NODE_MODULES in program:
            self._layout.offer(program.partition(_NODE_MODULES)[0] + _NODE_MODULES.rstrip("/"))
        elif os.path.basename(folder) == "bin":
            self.add_folder(folder)
        self._layout.offer(program)

    def _add_shims(self, folder: str) -> None:
        """Add the shims of a version manager. They are copied, because pyenv rewrites them after each `pip install`."""
        self._layout.offer_copy(folder)
        state = self._environment.get("XDG_STATE_HOME") or f"{self._home}/.local/state"
        for path in (f"{self._home}/.tool-versions", f"{state}/mise/trusted-configs"):
            paths.offer(self._layout, path)

    def _add_installation(self, folder: str) -> None:
        prefix, name = os.path.split(folder)
        if name not in ("bin", "shims") or self._layout.entries.get(prefix) == PRIVATE or prefix == "/":
            return
        if any(os.path.exists(f"{prefix}/{marker}") for marker in _WHOLE_INSTALLATIONS):
            self._layout.offer(prefix)
        for neighbour in _BESIDE_BIN if name == "bin" else _BESIDE_SHIMS:
            if neighbour == "share" and os.path.basename(prefix) == ".local":
                continue  # it has the data of all the user's programs, and the keyring
            path = f"{prefix}/{neighbour}"
            if os.path.islink(path):  # it may lead anywhere, so it works only if its target is there anyway
                self._layout.links[path] = os.readlink(path)
            elif os.path.lexists(path) and os.path.realpath(path) == path:
                self._layout.offer(path)


def _is_program(path: str) -> bool:
    return os.path.isfile(path) and os.access(path, os.X_OK)
