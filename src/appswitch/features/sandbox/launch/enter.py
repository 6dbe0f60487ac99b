"""Moves this process into its sandbox: its own files, IPC objects and environment. `job` adds its processes."""

import os

from appswitch.features.sandbox.launch import paths
from appswitch.features.sandbox.launch.root import NewRoot
from appswitch.features.sandbox.launch.survey import Survey
from appswitch.launch import execution
from appswitch.linux import libc
from appswitch.linux.events import inotify
from appswitch.linux.isolation import landlock
from appswitch.linux.process import inherited
from appswitch.model.sandbox import environment as variables
from appswitch.model.sandbox import layout as layouts
from appswitch.model.sandbox.home import LOGIN_SCRIPT, XDG_FOLDERS, login_script, with_own_commands
from appswitch.model.sandbox.layout import READ, WRITE
from appswitch.model.sandbox.request import SandboxError, SandboxRequest
lazy from appswitch.linux.isolation import namespace_calls

_MFD_CLOEXEC = 1
_PR_SET_NO_NEW_PRIVS = 38
_SIGNALS_WARNING = (
    "the program can still send signals to your other processes, and end them, because this kernel's Landlock cannot "
    "prevent that: leave out --share-processes, or use Linux 6.12 or later with Landlock enabled"
)


def _program_environment(request: SandboxRequest, survey: Survey, outside: dict[bytes, bytes]) -> dict[bytes, bytes]:
    """Return the environment of the program in the sandbox, given the user's own, from `outside`."""
    environment = {name.encode(): value.encode() for name, value in survey.variables.items()}
    environment |= variables.filtered(outside, request.pass_env) | {b"HOME": os.fsencode(survey.home)}
    if survey.lasting_home is not None:
        environment[b"HOME"] = os.fsencode(survey.lasting_home.folder)
        for name in XDG_FOLDERS.keys() - request.pass_env:
            environment.pop(name.encode(), None)
        if b"PATH" in outside:
            extended = with_own_commands(os.fsdecode(outside[b"PATH"]), survey.home, survey.lasting_home.folder)
            environment[b"PATH"] = os.fsencode(extended)
    if request.env_prefix:
        environment |= variables.unprefixed(outside, request.env_prefix)
    return environment


class Sandbox:
    """One sandbox, as `plan` has laid it out."""

    def __init__(
        self,
        request: SandboxRequest,
        survey: Survey,
        mounts: dict[str, str],
        environment: dict[bytes, bytes],
        program: str,
        run_dir: str,
        fds: list[int],
    ) -> None:
        self.fds = fds
        #: The program's environment.
        self.environment = environment
        #: The lasting home, or "".
        self.home = survey.layout.home
        self._workdir = request.workdir
        self._program = program
        self._run_dir = run_dir
        self._working_folder = survey.working_folder
        self._layout = survey.layout
        self._mounts = mounts
        self._lasting_home = survey.lasting_home
        self._warnings = [] if request.is_of_application else survey.warnings  # `app up` prints them once
        self._shares_processes = request.shares_processes

    @classmethod
    def plan(
        cls, request: SandboxRequest, environment: dict[bytes, bytes], program: str, run_dir: str, fds: list[int]
    ) -> Sandbox:
        """Plan a sandbox from the host's files as they are now, and create its lasting home. Raises SandboxError.

        `environment` is the user's, `program` the file to execute or "", and `run_dir` the directory of the switch.
        `fds` come from `open_descriptors`.
        """
        decoded = {os.fsdecode(name): os.fsdecode(value) for name, value in environment.items()}
        program = "" if request.workdir else program
        survey = Survey.take(request, decoded, program, run_dir)
        mounts = survey.layout.mounts()
        real_run_dir, run_dir_links = _resolve_run_dir(run_dir)
        survey.layout.links |= run_dir_links
        inside = _program_environment(request, survey, environment)
        if search_path := inside.get(b"PATH"):
            survey.layout.files[f"{survey.real_home}/{LOGIN_SCRIPT}"] = login_script(os.fsdecode(search_path))
        return cls(request, survey, mounts, inside, program, real_run_dir, fds)

    def enter(self, *, shares_terminal: bool) -> list[str]:
        """Confine this process irreversibly, and return warnings for the user. Raises SandboxError.

        The process needs CAP_SYS_ADMIN in the program's user namespace, and the switch must have copies of `fds`.
        """
        warnings = self.mount(shares_terminal=shares_terminal)
        try:
            os.chdir(self._working_folder)
            inherited.close_folders()  # through an open folder, it would reach all of the host's files
            libc.call_named(os.unshare, os.CLONE_NEWIPC)
            libc.call("prctl", _PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)  # a file's capabilities would apply to the mounts
        except OSError as error:
            raise _cannot_build(error) from None
        if self._workdir:
            self._change_folder(self._workdir)
        return warnings

    def restrict(self, *, allow_renames: bool) -> list[str]:
        """Add the last Landlock layers, in the command's own process, and return warnings. Raises SandboxError.

        With `allow_renames`, the ban on TCP connects is applied here, because that layer would forbid the mounts.
        """
        try:
            if allow_renames:
                landlock.deny_tcp_connect(allow_renames=True)
            confines_signals = landlock.restrict(signals=True, allow_renames=allow_renames)
        except OSError as error:
            raise _cannot_build(error) from None
        return [_SIGNALS_WARNING] if self._shares_processes and not confines_signals else []

    def mount(self, *, shares_terminal: bool = True) -> list[str]:
        """Replace the root of the current mount namespace, and return warnings for the user. Raises SandboxError.

        This is the first step of `enter`. The compiled launcher takes the others itself.
        """
        layout_fd, inotify_fd = self.fds
        try:
            self._change_root(shares_terminal=shares_terminal)
            os.write(layout_fd, layouts.encode(self._mounts))
        except OSError as error:
            raise _cannot_build(error) from None
        self._watch(inotify_fd)
        return self._warnings

    def find_program(self, name: str) -> str:
        """Return the file to execute, after `enter`. Raises NotFound or NotExecutable.

        With --workdir, it is looked up inside the sandbox, so that the command's path makes nothing visible.
        """
        if self._program:
            return self._program
        search_path = self.environment.get(b"PATH")
        return execution.find_program(name, {} if search_path is None else {"PATH": os.fsdecode(search_path)})

    def _change_folder(self, path: str) -> None:
        try:
            os.makedirs(path, exist_ok=True)
            os.chdir(path)
            self.environment[b"PWD"] = os.getcwdb()
        except OSError as error:
            raise SandboxError(
                f"{path} cannot be the working folder ({error.strerror}): choose one that the sandbox can write"
            ) from None

    def _change_root(self, *, shares_terminal: bool) -> None:
        # The switch needs these two, when the host replaces /etc/resolv.conf or /etc/hosts (`launch.host_files`).
        private_dir = f"{self._run_dir}/stats"
        own_files = {private_dir: WRITE, f"{self._run_dir}/resolv.conf": READ}
        old_umask = os.umask(0o022)
        root = NewRoot(private_dir)
        root.add_system(shares_terminal=shares_terminal)
        for path, access in sorted((self._mounts | own_files).items()):
            root.add(path, access, self._layout.filtered.get(path, ""))
        for folder, files in self._layout.copies.items():
            root.copy_files(folder, files)
        root.add_links(self._layout.links)
        root.add_files(self._layout.files)
        root.enter()
        if self._lasting_home is not None:
            self._warnings += self._lasting_home.prepare(private_dir)
        os.umask(old_umask)

    def _watch(self, inotify_fd: int) -> None:
        """Let the switch know when a covered file is replaced from outside, which removes the mount on it."""
        for folder in {os.path.dirname(path) for path in layouts.covers(self._mounts)}:
            try:
                inotify.watch(inotify_fd, folder, inotify.CREATE | inotify.MOVED_TO)
            except PermissionError:
                continue  # the user cannot list it, and so is not the one who edits its files
            except OSError as error:
                raise SandboxError(
                    f"{folder} cannot be watched ({os.strerror(error.errno or 0)}), so its protected files could "
                    "become writable: raise fs.inotify.max_user_watches"
                ) from None


def open_descriptors() -> list[int]:
    """Return a file for the layout and an inotify instance, which go to the switch. Raises SandboxError.

    native/launcher/sandbox.c does the same in C.
    """
    try:
        layout_fd = libc.call("memfd_create", b"appswitch-sandbox", _MFD_CLOEXEC)
        return [layout_fd, inotify.create()]
    except OSError as error:
        raise SandboxError(
            f"the sandbox's files cannot be watched ({os.strerror(error.errno or 0)}): raise "
            "fs.inotify.max_user_instances, or the limit of open files"
        ) from None


def _resolve_run_dir(run_dir: str) -> tuple[str, dict[str, str]]:
    """Return what `paths.resolve` does for the switch's directory. Raises SandboxError."""
    try:
        return paths.resolve(run_dir)
    except FileNotFoundError:
        raise SandboxError(f"the switch in {run_dir} ended while the sandbox was starting: try again") from None


def _cannot_build(error: OSError) -> SandboxError:

    advice = namespace_calls.advice_for(error) or (
        "it needs to mount file systems in a user namespace, so allow that in the container or security profile "
        "around it"
    )
    return SandboxError(f"the sandbox cannot be built ({error.strerror or error}): {advice}")
