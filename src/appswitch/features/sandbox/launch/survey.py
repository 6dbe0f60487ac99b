"""Looks at the host's files, as the program's user, and returns the layout of its sandbox."""

import os
import pwd
import sys

import appswitch
from appswitch.features.sandbox.launch import lasting_home, paths, surroundings
from appswitch.features.sandbox.launch.lasting_home import LastingHome
from appswitch.features.sandbox.launch.own_files import OwnFiles
from appswitch.features.sandbox.launch.project_homes import ProjectHomes
from appswitch.features.sandbox.launch.repositories import Repositories
from appswitch.features.sandbox.launch.tools import Tools
from appswitch.model.sandbox import environment as variables
from appswitch.model.sandbox import layout as layouts
from appswitch.model.sandbox.home import XDG_FOLDERS
from appswitch.model.sandbox.layout import HIDDEN, READ, WRITE, SandboxLayout
from appswitch.model.sandbox.request import NO_HOME, SandboxError, SandboxRequest

#: The home folder of a user who has none.
_SPARE_HOME = "/home/sandbox"


class Survey:
    """The layout of one sandbox, which `take` works out."""

    def __init__(self, request: SandboxRequest, environment: dict[str, str], run_dir: str, folder: str) -> None:
        """Find the user's folders, and begin with an empty layout."""
        self._request = request
        self._environment = environment
        self.working_folder = folder or _working_folder()
        self.layout = SandboxLayout(self.working_folder)
        self.home = _home(environment)
        self.real_home = os.path.realpath(self.home)
        self._own_files = OwnFiles(environment, self.home, run_dir)
        self._top = surroundings.repository_top(self.working_folder, self.real_home)
        self._temporary = self._temporary_folders()
        #: The variables that name private folders.
        self._private_names: list[str] = []
        self.lasting_home: LastingHome | None = None
        self.warnings: list[str] = []
        #: The variables that the sandbox sets, unless the user passes others of these names.
        self.variables: dict[str, str] = {}

    @classmethod
    def take(
        cls, request: SandboxRequest, environment: dict[str, str], program: str, run_dir: str, folder: str = ""
    ) -> Survey:
        """Look at the host's files, and create the sandbox's lasting home if it is missing. Raises SandboxError.

        `environment` is the user's, `program` the file to execute or "", and `run_dir` the directory of the switch.
        `folder` is the real path from which `run` will start, if this survey is only a preview. It then creates no
        home for the project.
        """
        survey = cls(request, environment, run_dir, folder)
        survey._fill_layout(program, is_preview=bool(folder))
        return survey

    def _fill_layout(self, program: str, *, is_preview: bool) -> None:
        request, environment = self._request, self._environment
        layouts.check_working_folder(self.working_folder, _real_homes(self.home, self.working_folder), self._temporary)

        home_folder = self._add_requested(request)
        if request.home is None and not is_preview:
            home_folder = self._add_project_home()
        self.layout.home = home_folder
        # A lasting home takes the place of the XDG folders whose variables are not passed.
        self._private_names = [
            name
            for name in variables.PRIVATE_FOLDERS
            if not home_folder or name not in XDG_FOLDERS or name in request.pass_env
        ]
        writable = [path for path, access in self.layout.entries.items() if access == WRITE and path != home_folder]
        for path in layouts.SYSTEM_FOLDERS:
            paths.offer(self.layout, path)
        self._add_private_folders()
        self._own_files.hide(self.layout)
        self._add_links_of_working_folder()

        repositories = Repositories(self.layout, environment, self.home)
        repositories.add_user_configuration()
        for folder in writable:
            repositories.add_worktree(folder)
        repositories.add_pre_commit()

        self._add_tools(program)
        self.warnings = [
            *self._own_files.check_profiles(self.layout, request.profile.files if request.profile else []),
            *self._shared_folder_warnings(),
            *surroundings.subfolder_warnings(self.layout, self.working_folder, self._top),
            *repositories.warnings(),
        ]
        for path in request.list_files:
            paths.protect(self.layout, os.path.expanduser(path))

        # These steps come last, because nothing is added to a hidden folder.
        closed = surroundings.outermost(self.layout, self.working_folder)
        for folder in filter(None, (*repositories.main_checkouts, closed)):
            surroundings.refuse_writes(self.layout, folder, self._named_folders(*self._private_names))
        if request.home != NO_HOME:
            surroundings.close_real_home(self.layout, self.real_home, self.working_folder)
        if home_folder:
            links = lasting_home.plan_links(home_folder, self.layout, environment, self.real_home, closed)
            self.lasting_home = LastingHome(home_folder, self.layout, self.real_home, links)
        repositories.filter_settings()
        self.variables = repositories.variables | repositories.add_guards()

    def _add_requested(self, request: SandboxRequest) -> str:
        """Add the working folder, and the paths that options name. Return that of --home, or ""."""
        self.layout.grant(self.working_folder, WRITE)
        options = (
            ("--write", WRITE, request.write),
            ("--read", READ, request.read),
            ("--hide", HIDDEN, request.hide),
            ("--home", WRITE, [] if request.home in (None, NO_HOME) else [str(request.home)]),
        )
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
        roots = [self.working_folder, *(real for real, option in chosen.items() if option in ("--write", "--home"))]
        for option, access, given, real, links in resolved:
            if access != HIDDEN:
                _check_links(f"{option} {given}", real, links, roots)
                self.layout.links |= links
            self.layout.grant(real, access)
        for *_, links in resolved:
            for link in links:
                self.layout.protect(link)
        if home := next((real for real, option in chosen.items() if option == "--home"), ""):
            self._check_home(home)
            lasting_home.create(home)
        return home

    def _add_project_home(self) -> str:
        """Add the project's own home, and return its path.

        Return "" if the sandbox has the real home instead: as the user has added it, or read-only because that user,
        like nobody, cannot write it outside either.
        """
        profile = self._request.profile
        if profile is None and self.layout.is_granted(self.real_home) and self.layout.is_visible(self.real_home):
            return ""
        names = (profile.name, profile.old_home_name) if profile else ()
        failures = []
        for folder in self._own_files.homes:
            homes = ProjectHomes(folder)
            try:
                record = homes.find(self.working_folder, *names)
                self._check_home(home := homes.path_of(record))
                homes.save(record)
            except OSError as error:
                failures.append(f"{folder} ({error.strerror})")
                continue
            lasting_home.create(home)
            self.layout.grant(home, WRITE)
            return home
        if os.access(self.real_home, os.W_OK):
            raise SandboxError(
                f"the sandbox's home cannot be created in {failures[0]}: fix that folder, name another with --home, or "
                "give --home none"
            )
        return ""

    def _check_home(self, home: str) -> None:
        lasting_home.check(home, self._top, _real_homes(self.home, home), self._temporary, self._own_files)

    def _add_links_of_working_folder(self) -> None:
        """Make $PWD exist, if the user has entered the project through a symbolic link."""
        try:
            real, links = paths.resolve(self._environment.get("PWD", ""))
        except OSError:
            return
        if real == self.working_folder:
            self.layout.links |= links

    def _shared_folder_warnings(self) -> list[str]:
        return [
            f"the sandbox shares {folder}, so through the sockets there, such as those of tmux or of an agent's "
            "daemon, it can run commands unconfined: add only a subfolder"
            for folder in self._temporary
            if self.layout.is_visible(folder) and folder != "/dev/shm"
        ]

    def _named_folders(self, *names: str) -> list[str]:
        """Return the real paths in those of these variables that are set."""
        return [os.path.realpath(self._environment[name]) for name in names if self._environment.get(name)]

    def _temporary_folders(self) -> list[str]:
        runtime_folder = self._environment.get("XDG_RUNTIME_DIR", "")
        folders = [*layouts.TEMPORARY_FOLDERS, *([runtime_folder] if _can_be_private(runtime_folder) else [])]
        return [os.path.realpath(folder) for folder in folders]

    def _add_private_folders(self) -> None:
        for path in (self.home, *self._temporary):
            self._add_private(path)
        for name in self._private_names:
            path = self._environment.get(name, "")
            if _can_be_private(path) and self.layout.access(os.path.realpath(path)) is None:
                self._add_private(path)
        if "TMPDIR" in self._request.pass_env and _can_be_private(self._environment.get("TMPDIR", "")):
            self._add_private(self._environment["TMPDIR"])

    def _add_private(self, path: str) -> None:
        if real := paths.find(self.layout, path):
            self.layout.make_private(real)
        elif os.path.isdir(path) and not os.path.islink(path):  # in a writable folder
            self.layout.make_private(os.path.realpath(path))
        elif not self.layout.is_visible(real := os.path.realpath(path)):  # the host has no such folder
            self.layout.make_private(real)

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
    if given.startswith("$") and not os.path.lexists(given):
        raise SandboxError(f"{option} {given} has a variable that was not expanded: write the path, or ~ for $HOME")
    try:
        real, links = paths.resolve(paths.expand_home(given, home), must_exist=option != "--home")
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
