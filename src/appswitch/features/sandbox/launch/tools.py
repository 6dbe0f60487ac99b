"""Makes the tools on PATH readable in a sandbox, with the files that they need, but not the credentials beside them.

This module finds the programs, and the files that tools keep in fixed places. `installations` adds what lies beside a
folder of programs.

A sandbox gets pnpm's global commands, but not the store beside them, which has the packages of all projects. Up to pnpm
10, the commands are in pnpm's home, and their packages in `global`. Since then, the commands are in `bin`, and `global`
has links to store/VERSION/links/SCOPE/NAME/VERSION/HASH/node_modules/NAME.

docs/guides/sandbox.md lists the files of each tool that stay outside.
"""

import os

from appswitch.features.sandbox.launch import paths
from appswitch.features.sandbox.launch.installations import Installations
from appswitch.model.sandbox.layout import SandboxLayout

#: People keep these beside their scripts.
_CREDENTIALS = (".env", ".env.*", ".envrc", ".netrc", ".npmrc", ".git/config")
#: In node_modules, these have a project's own compiled code.
_BUILD_CACHES = (".cache", ".vite", ".prisma")

#: Each of pnpm's packages takes a mount. If there are more, the folders of their scopes are added instead.
_MAX_PNPM_PACKAGES = 500


class Tools:
    """Adds tools to a layout. `environment` is the user's, and `home` the user's home folder."""

    def __init__(self, layout: SandboxLayout, environment: dict[str, str], home: str) -> None:
        self._layout = layout
        self._environment = environment
        self._home = home
        self._data_home = environment.get("XDG_DATA_HOME") or f"{home}/.local/share"
        self._installations = Installations(layout, [self._data_home, f"{home}/.local/share"])
        self._seen: set[str] = set()

    def add_path(self) -> None:
        """Add each folder of PATH, and the toolchains and other files that tools find without PATH."""
        for folder in self._folders_in("PATH"):
            self.add_folder(folder)
        rustup = self._environment.get("RUSTUP_HOME") or f"{self._home}/.rustup"
        for path in (f"{self._data_home}/uv/python", f"{rustup}/toolchains", f"{rustup}/settings.toml"):
            paths.offer(self._layout, path)
        self._add_gems()
        self._add_browsers()
        self._add_terminal_description()

    def add_folder(self, path: str) -> None:
        """Add a folder of programs, its installation, and the programs to which its links lead."""
        folder = paths.find(self._layout, path)
        if folder is None or folder in self._seen:
            return
        self._seen.add(folder)
        if self._layout.is_visible(folder) and folder.startswith(("/usr/bin", "/usr/sbin")):
            return  # the distribution's links stay in its own folders, and there are hundreds
        entries = paths.list_folder(folder)
        if not any(paths.is_program(entry.path) for entry in entries):
            return
        if _is_pnpm_home(folder):
            add_pnpm(self._layout, folder)
            for entry in entries:
                self.add_program(entry.path)
            return
        if os.path.basename(folder) == "shims":
            self._add_shims(folder)
        else:
            self._offer_without(folder, _CREDENTIALS)
        if not self._layout.is_visible(folder) and folder not in self._layout.copies:
            return
        self._add_installation(folder)
        for entry in entries:
            if entry.is_symlink():
                self.add_program(entry.path)

    def add_program(self, path: str) -> None:
        """Add one executable file. Its folder is added only if that is part of an installation."""
        if not paths.is_program(path) or (program := paths.find(self._layout, path)) is None:
            return
        folder = os.path.dirname(program)
        if self._layout.is_visible(program) or folder in self._layout.copies:
            return
        if "/node_modules/" in program:
            self._offer_without(program.partition("/node_modules/")[0] + "/node_modules", _BUILD_CACHES)
        elif os.path.dirname(folder).endswith("/cursor-agent/versions"):
            self._layout.offer(folder)
        elif self._installations.parts(folder) or _homebrew_of(folder) or _is_pnpm_home(folder.removesuffix("/bin")):
            self.add_folder(folder)
        self._layout.offer(program)

    def _add_installation(self, folder: str) -> None:
        if homebrew := _homebrew_of(folder):
            self.add_folder(f"{homebrew}/bin")
        if folder.endswith("/bin") and _is_pnpm_home(prefix := os.path.dirname(folder)):
            add_pnpm(self._layout, prefix)
        self._installations.add(folder)

    def _add_shims(self, folder: str) -> None:
        """Add the shims of a version manager. They are copied, because pyenv rewrites them after each `pip install`."""
        self._layout.offer_copy(folder)
        state = self._environment.get("XDG_STATE_HOME") or f"{self._home}/.local/state"
        for path in (f"{self._home}/.tool-versions", f"{state}/mise/trusted-configs"):
            paths.offer(self._layout, path)

    def _add_gems(self) -> None:
        for folder in self._folders_in("GEM_HOME", "GEM_PATH"):
            if os.path.isdir(f"{folder}/specifications") and (real := paths.find(self._layout, folder)):
                self._installations.add(f"{real}/bin")

    def _add_browsers(self) -> None:
        """Add Playwright's browsers. Their folder also has browser profiles, with the cookies of the user's logins."""
        cache = self._environment.get("XDG_CACHE_HOME") or f"{self._home}/.cache"
        for folder in self._folders_in("PLAYWRIGHT_BROWSERS_PATH") or [f"{cache}/ms-playwright"]:
            for marker in paths.matching(folder, "*/INSTALLATION_COMPLETE"):
                paths.offer(self._layout, os.path.dirname(marker))

    def _add_terminal_description(self) -> None:
        """Add the file of terminfo(5) for TERM. Its folder is named by the first character, or by that one's code."""
        name = self._environment.get("TERM", "")
        if not name[:1].isalnum() or "/" in name:
            return
        for folder in (f"{self._home}/.terminfo", *self._folders_in("TERMINFO", "TERMINFO_DIRS")):
            for path in (f"{folder}/{name[0]}/{name}", f"{folder}/{ord(name[0]):02x}/{name}"):
                if os.path.isfile(path):
                    paths.offer(self._layout, path)

    def _offer_without(self, folder: str, patterns: tuple[str, ...]) -> None:
        if not self._layout.is_visible(folder):
            self._layout.offer(folder)
            paths.hide_matching(self._layout, folder, *patterns)

    def _folders_in(self, *variables: str) -> list[str]:
        """Return the absolute paths in these variables, each of which may be a list like PATH."""
        listed = (path for name in variables for path in self._environment.get(name, "").split(":"))
        return [path for path in listed if path.startswith("/")]


def _homebrew_of(folder: str) -> str:
    """Return Homebrew's prefix if the folder belongs to one of its packages, or ""."""
    prefix = folder.rpartition("/Cellar/")[0]
    return prefix if prefix and os.path.exists(f"{prefix}/bin/brew") else ""


def _is_pnpm_home(folder: str) -> bool:
    return bool(paths.matching(folder, "global/5", "global/v1*", "store/v3", "store/v1*"))


def add_pnpm(layout: SandboxLayout, home: str) -> None:
    """Add the global packages of pnpm's home, given by its real path, and the versions of pnpm and Node.js there."""
    for path in paths.matching(home, "global", ".tools", "nodejs", "nodejs_current"):
        paths.offer_exactly(layout, path)
    paths.hide_matching(layout, home, "global/*/.npmrc", "nodejs/*/etc/npmrc")
    packages = _linked_packages(layout, paths.matching(home, "global/v1*/*/node_modules"))
    if len(packages) > _MAX_PNPM_PACKAGES:
        packages = {_scope_of(package) for package in packages}
    for package in packages:
        layout.offer(package)


def _linked_packages(layout: SandboxLayout, module_folders: list[str]) -> set[str]:
    """Return the store's folders to which these node_modules folders link, directly or through dependencies."""
    packages: set[str] = set()
    seen: set[str] = set()
    while module_folders:
        for link in paths.matching(module_folders.pop(), "*", "@*/*"):
            if not os.path.islink(link):
                continue
            target = os.path.normpath(os.path.join(os.path.dirname(link), os.readlink(link)))
            package = target.partition("/node_modules/")[0]
            if package in seen:
                continue
            seen.add(package)
            if (real := paths.find(layout, package)) and _scope_of(real):
                packages.add(real)
                module_folders.append(f"{real}/node_modules")
    return packages


def _scope_of(package: str) -> str:
    """Return the folder of a package's scope, or "" if the path is not in a store."""
    names = package.split("/")
    for position, name in enumerate(names[:-2]):
        if name.startswith("v") and name[1:].isdecimal() and names[position + 1] == "links":
            return "/".join(names[: position + 3])
    return ""
