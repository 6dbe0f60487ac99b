"""Looks at the host's files, as the program's user, and returns the layout of its sandbox."""

from __future__ import annotations

import os
import pwd
import sys

import appswitch
from appswitch.features.sandbox.launch import paths
from appswitch.features.sandbox.launch.repositories import Repositories
from appswitch.features.sandbox.launch.tools import Tools
from appswitch.model.sandbox import environment as variables
from appswitch.model.sandbox import layout as layouts
from appswitch.model.sandbox.layout import HIDDEN, PRIVATE, READ, WRITE, SandboxLayout
from appswitch.model.sandbox.request import SandboxError, SandboxRequest

#: The home folder of a user who has none.
_SPARE_HOME = "/home/sandbox"
_SYSTEM_SWITCH_FOLDERS = ("/run/appswitch", "/var/lib/appswitch", "/etc/appswitch")


class Survey:
    """The layout of one sandbox. Raises SandboxError.

    `environment` is the user's, `program` the file to execute or "", and `run_dir` the directory of the switch.
    `folder` is the real path from which `run` will start, if that is not the current folder.
    """

    def __init__(
        self, request: SandboxRequest, environment: dict[str, str], program: str, run_dir: str, folder: str = ""
    ) -> None:
        self._environment = environment
        self.working_folder = folder or _working_folder()
        self.layout = SandboxLayout(self.working_folder)
        self.home = _home(environment)
        private_folders = self._private_folders()
        layouts.check_working_folder(self.working_folder, _real_homes(self.home, self.working_folder), private_folders)

        self._add_requested(request)
        writable_folders = [path for path, access in self.layout.entries.items() if access == WRITE]
        for path in layouts.SYSTEM_FOLDERS:
            paths.offer(self.layout, path)
        self._add_private_folders(private_folders)
        if "TMPDIR" in request.pass_env and _can_be_private(environment.get("TMPDIR", "")):
            self._add_private(environment["TMPDIR"])
        self._hide_switch_files(run_dir)

        repositories = Repositories(self.layout, environment, self.home)
        repositories.add_user_configuration()
        for folder in writable_folders:
            repositories.add_worktree(folder)
        repositories.add_pre_commit()
        self.warnings: list[str] = []
        #: The variables that the sandbox sets, unless the user passes others of these names.
        self.variables = repositories.variables

        self._add_tools(program)
        #: `app up` prints these once, so an application's programs do not repeat them.
        self.git_warnings = repositories.warnings()
        if request.env_prefix != variables.APPLICATION_PREFIX:
            self.warnings += self.git_warnings
        for path in request.list_files:
            paths.protect(self.layout, os.path.expanduser(path))
        for folder in repositories.main_checkouts:  # last, because nothing is added to a hidden folder
            self._refuse_writes(folder)

    def _add_requested(self, request: SandboxRequest) -> None:
        """Add the working folder, and the paths of --write, --read and --hide."""
        self.layout.grant(self.working_folder, WRITE)
        options = (("--write", WRITE, request.write), ("--read", READ, request.read), ("--hide", HIDDEN, request.hide))
        chosen: dict[str, str] = {}
        resolved = []
        for option, access, given_paths in options:
            for given in given_paths:
                real, links = _resolve_option(option, given, self.home)
                if chosen.setdefault(real, option) != option:
                    raise SandboxError(f"{real} is given to both {chosen[real]} and {option}: leave one of them out")
                if access == HIDDEN and real == self.working_folder:
                    raise SandboxError(f"--hide cannot take the current folder, {real}: name files or folders in it")
                resolved.append((option, access, given, real, links))
        roots = [self.working_folder, *(real for real, option in chosen.items() if option == "--write")]
        for option, access, given, real, links in resolved:
            if access != HIDDEN:
                _check_links(f"{option} {given}", real, links, roots)
                self.layout.links |= links
            self.layout.grant(real, access)
        for *_, links in resolved:
            for link in links:
                self.layout.protect(link)

    def _private_folders(self) -> list[str]:
        runtime_folder = self._environment.get("XDG_RUNTIME_DIR", "")
        folders = [*layouts.TEMPORARY_FOLDERS, *([runtime_folder] if _can_be_private(runtime_folder) else [])]
        return [os.path.realpath(folder) for folder in folders]

    def _add_private_folders(self, folders: list[str]) -> None:
        for path in (self.home, *folders):
            self._add_private(path)
        for name in variables.PRIVATE_FOLDERS:
            path = self._environment.get(name, "")
            if _can_be_private(path) and self.layout.access(os.path.realpath(path)) is None:
                self._add_private(path)

    def _add_private(self, path: str) -> None:
        if real := paths.find(self.layout, path):
            self.layout.make_private(real)
        elif os.path.isdir(path) and not os.path.islink(path):  # in a writable folder
            self.layout.make_private(os.path.realpath(path))
        elif not self.layout.is_visible(real := os.path.realpath(path)):  # the host has no such folder
            self.layout.make_private(real)

    def _hide_switch_files(self, run_dir: str) -> None:
        """Hide what controls this or another switch, in case an added folder contains it."""
        defaults = {"XDG_STATE_HOME": ".local/state", "XDG_CONFIG_HOME": ".config"}
        bases = [self._environment.get(name) or f"{self.home}/{default}" for name, default in defaults.items()]
        bases.append(self._environment.get("XDG_RUNTIME_DIR") or f"/run/user/{os.geteuid()}")
        bases.append(f"{self.home}/.local/state")  # commands read this one even if XDG_STATE_HOME is set
        user_folders = [f"{base}/appswitch" for base in bases]
        for path in (run_dir, f"/tmp/appswitch-{os.geteuid()}", *user_folders, *_SYSTEM_SWITCH_FOLDERS):
            if os.path.isdir(path):
                self.layout.hide(os.path.realpath(path))

    def _refuse_writes(self, folder: str) -> None:
        """Make a folder read-only if it exists only to hold mounts, where a write would seem to reach the host."""
        if self.layout.access(folder) != PRIVATE or folder in self.layout.entries:
            return
        for name in variables.PRIVATE_FOLDERS:
            path = os.path.realpath(self._environment.get(name) or "/")
            if path.startswith(f"{folder}/") and self.layout.access(path) == PRIVATE:
                self.layout.make_private(path)
        self.layout.hide(folder)

    def _add_tools(self, program: str) -> None:
        tools = Tools(self.layout, self._environment, self.home)
        tools.add_path()
        for name in ("JAVA_HOME", "GOROOT", "VIRTUAL_ENV"):
            if self._environment.get(name, "").startswith("/"):
                tools.add_folder(f"{self._environment[name]}/bin")
        for name in variables.CERTIFICATES:
            if self._environment.get(name, "").startswith("/"):
                paths.offer(self.layout, self._environment[name])
        if program:
            tools.add_program(program)
        tools.add_folder(os.path.dirname(sys.executable))  # for `appswitch denials`
        paths.offer(self.layout, os.path.dirname(appswitch.__file__))


def _working_folder() -> str:
    try:
        return os.getcwd()
    except OSError as error:
        raise SandboxError(f"the current folder cannot be used ({error.strerror}): change to another one") from None


def _home(environment: dict[str, str]) -> str:
    """Return the sandbox's home folder. A system account may have / or a system folder as its own."""
    home = environment.get("HOME", "")
    is_usable = _can_be_private(home) and home not in (*layouts.SYSTEM_FOLDERS, "/usr/sbin")
    return home.rstrip("/") if is_usable else _SPARE_HOME


def _real_homes(home: str, working_folder: str) -> list[str]:
    """Return the user's home folders. $HOME may differ from the account's, which can take long to look up."""
    real_home = os.path.realpath(home)
    if layouts.contains(real_home, working_folder):
        return [real_home]
    try:
        accounts_home = pwd.getpwuid(os.geteuid()).pw_dir
    except KeyError:
        return [real_home]
    return [real_home, os.path.realpath(accounts_home)] if accounts_home.startswith("/") else [real_home]


def _can_be_private(path: str) -> bool:
    real = os.path.realpath(path) if path.startswith("/") else "/"
    return real not in ("/", "/dev", "/dev/null") and not layouts.contains("/proc", real)


def _resolve_option(option: str, given: str, home: str) -> tuple[str, dict[str, str]]:
    """Return the real path of an option's value, and the links on the way. Raises SandboxError."""
    if not given:
        raise SandboxError(f"{option} needs the name of a file or folder: is a variable unset?")
    # A shell leaves the tilde in --write=~/.cache, and within quotes.
    path = home + given[1:] if given == "~" or given.startswith("~/") else given
    try:
        real, links = paths.resolve(path)
    except FileNotFoundError:
        raise SandboxError(f"{option} {given} does not exist: create it first, or correct the path") from None
    except OSError as error:
        raise SandboxError(f"{option} {given} cannot be used ({error.strerror}): correct the path") from None
    layouts.check_grant(option, real)
    return real, links


def _check_links(argument: str, real: str, links: dict[str, str], writable_folders: list[str]) -> None:
    """Raise SandboxError if a link that a program in a sandbox could have made leads out of its folder."""
    for link in links:
        for folder in writable_folders:
            if layouts.contains(folder, link) and not layouts.contains(folder, real):
                raise SandboxError(
                    f"{argument} leads through the symbolic link {link}, which a program in the sandbox can replace: "
                    f"if you mean {real}, give that path"
                )
