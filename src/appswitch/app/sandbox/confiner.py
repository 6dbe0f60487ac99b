"""Applies the options of `appswitch app up` that put a folder's copies into a sandbox, and loads their plans.

A confined program can rewrite the application's files, so every command that loads them goes through `Confiner`.
"""

import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path

from appswitch.app import host_ports as plan_ports
from appswitch.app.copy.choices import Choices, SandboxChoices
from appswitch.app.copy.discovery import UserCopies
from appswitch.app.file import loader, releases
from appswitch.app.file.document import format_names
from appswitch.app.file.reading import Opener, display_path
from appswitch.app.plan import Plan
from appswitch.app.sandbox import files, lists, permissions
from appswitch.app.sandbox.permissions import Permission
from appswitch.app.sandbox.settings import SandboxSettings
from appswitch.app.sandbox.store import Confinement
from appswitch.control import client
from appswitch.control.errors import SwitchError
from appswitch.launch import allow_list_file
from appswitch.model.options import proxy
from appswitch.model.sandbox import environment
from appswitch.util.text.command_line import UsageError
from appswitch.util.text.diagnostics import print_stderr, warn

_ON = "--sandbox"
_OFF = "--no-sandbox"
_ACCEPT = "--accept-changes"
_PROXY = "--egress-proxy"
_PASSWORD_FILE = "--egress-proxy-password-file"


class Confiner:
    """Loads an application file under the confinement of its folder, if it has one. The methods raise SwitchError.

    `start` is where the search for `file` has begun, with its links. With `is_up`, the command's options change the
    confinement.
    """

    def __init__(self, copies: UserCopies, choices: Choices, file: Path, start: Path, *, is_up: bool = False) -> None:
        self._choices = choices
        self._given = choices.sandbox
        self._path = file
        self._file = loader.canonical(file)
        folder = self._file.parent
        self._release_link = file.parent if file != self._file else releases.find_link(folder)
        typed = (each for each in (start, *start.parents) if each != folder and releases.real(each) == folder)
        self._link = self._release_link or next(typed, None)
        self._is_up = is_up
        self._store = copies.confinements
        self._stored = self._find_stored(releases.real(start))
        self._wanted = self._updated() if is_up else self._stored
        self._added: list[Permission] = []
        self._visible = _visible_files(copies, self._wanted.sandbox) if self._wanted else None

    @property
    def is_new(self) -> bool:
        """Whether this command confines a folder that was not confined."""
        return self._stored is None and self._wanted is not None

    @property
    def is_confined(self) -> bool:
        return self._wanted is not None

    def inherit_command(self, words: Sequence[str]) -> None:
        """Let a folder that this command confines keep the start command that it has had, as one of its own."""
        if self._wanted is not None and self.is_new:
            self._wanted = self._wanted._replace(command=words)

    def default_name(self) -> str:
        return loader.default_name(self._path, self._opener())

    def load(self, name: str, shell: Mapping[str, str], options: loader.LoadOptions) -> Plan:
        """Return the plan of the copy `name`, with its sandbox and the host ports of that."""
        options = options._replace(opener=self._opener(map(str, options.env_files or ())), real_file=self._file)
        wanted = self._wanted
        if wanted is None or self._visible is None:
            return loader.load(self._path, name, shell, options._replace(on_include=self._check_include))
        if wanted.password_file:
            self._visible.check_secret(_PASSWORD_FILE, wanted.password_file)
        sandbox = wanted.sandbox
        passed = sandbox._replace(pass_env=[*sandbox.pass_env, "PORT"]).passed(shell)  # a Procfile's first port
        plan = loader.load(self._path, name, passed, options._replace(withheld=shell.keys() - passed.keys()))
        for part in plan.parts.values():
            self._visible.check(part.folder, part.folder)
        given_lists = {value: self._read_allow_list(value) for value in wanted.egress_allow}
        self._check_permissions(wanted, plan, given_lists)
        given_ports = self._choices.host_ports
        plan = plan_ports.added(plan, wanted.host_ports if given_ports is None else given_ports)
        for entries in given_lists.values():
            plan = lists.extended(plan, entries)
        plan = plan.with_all_options(lambda options: options + wanted.run_options)
        return plan._replace(sandbox=sandbox._replace(read=[*sandbox.read, *_writable_lists(wanted)]))

    def save(self, name: str) -> None:
        """Store the confinement that `load` has checked, and tell the user of it."""
        if self._wanted is None:
            if self._stored is not None or self._had_sandbox(self._link):
                self._store.remove(self._file.parent, self._link)
                print_stderr(f"{name} runs without a sandbox")
            return
        if self._wanted != self._stored:
            self._store.write(self._wanted, self._link)
        print_stderr(f"{name} runs in a sandbox (remembered until `{_OFF}`)")
        if shown := [str(each) for each in self._added if not self.is_new or each != permissions.NO_TAGS]:
            print_stderr(f"accepted from its files: {', '.join(shown)}")
        assert self._visible is not None
        for warning in self._visible.warnings:
            warn(warning)

    def _find_stored(self, start: Path) -> Confinement | None:
        folder = self._file.parent
        # A confined program can remove its file, so that the search ends further up, or add one further down.
        for place in dict.fromkeys([start, folder]):
            confined = self._store.confined_folder(place)
            if confined is None or confined == folder:
                continue
            is_below = folder.is_relative_to(confined)
            if is_below and self._given.is_on and self._given.accept_changes:
                return None
            advice = f"or give it a sandbox of its own with `appswitch app up {_ON} {_ACCEPT}`"
            raise SwitchError(
                f"{confined} is in a sandbox, and {display_path(self._file)} is not its application: use the file of "
                f"that folder, {advice if is_below else 'or change to the other folder'}"
            )
        is_inherited = self._release_link is not None and self._store.has_link(self._release_link)
        if self._store.confined_folder(folder) is None and not is_inherited:
            if self._had_sandbox(self._link) and self._given.is_on is None:
                raise SwitchError(
                    f"the application at {self._link} had a sandbox, whose settings {folder} does not have: run "
                    f"`appswitch app up` with {_ON} and its options, or with {_OFF}"
                )
            return None
        stored = self._store.read(folder, self._release_link)
        if os.geteuid() != 0:  # root may have the user's HOME, but must not create files there
            self._store.write(stored, self._link)  # a folder that is new or was moved has only some of its files
        return stored

    def _had_sandbox(self, link: Path | None) -> bool:
        """Return whether a path with a link may have led to a confined folder before."""
        return link is not None and (self._store.has_link(link) or self._store.confined_release(link) is not None)

    def _updated(self) -> Confinement | None:
        """Return the stored confinement, in which each option that is given has replaced its earlier values."""
        given = self._given
        if given.is_on is False or not (self._stored or given.is_on):
            for option in given.given():
                raise UsageError(f"{option} needs {_ON}: add that")
            return None
        if os.geteuid() == 0:
            raise SwitchError(f"root could leave a sandbox: run `appswitch app up {_ON}` as an ordinary user")
        old = self._stored or Confinement(SandboxSettings(str(self._file.parent)))
        writes = [os.path.realpath(os.path.expanduser(text)) for text in given.write or ()]
        widest = old.sandbox._replace(write=[*old.sandbox.write, *writes])

        def replaced(
            texts: Sequence[str] | None, stored: Sequence[str], convert: Callable[[str], str]
        ) -> Sequence[str]:
            return stored if texts is None else tuple(dict.fromkeys(map(convert, texts)))

        sandbox = old.sandbox._replace(
            read=replaced(given.read, old.sandbox.read, lambda text: files.resolve(widest, "--read", text)),
            write=replaced(given.write, old.sandbox.write, lambda text: files.resolve(old.sandbox, "--write", text)),
            hide=replaced(given.hide, old.sandbox.hide, lambda text: files.resolve(widest, "--hide", text)),
            pass_env=replaced(given.pass_env, old.sandbox.pass_env, _variable_name),
        )
        ports = self._choices.host_ports
        return _with_proxy(given, old)._replace(
            sandbox=sandbox,
            egress_allow=replaced(given.egress_allow, old.egress_allow, _with_absolute_file),
            egress_report=old.egress_report if given.egress_report is None else given.egress_report,
            host_ports=old.host_ports if ports is None else ports,
        )

    def _opener(self, chosen: Iterable[str] = ()) -> Opener:
        return os.open if self._visible is None else self._visible.opener(chosen)

    def _check_include(self, file: Path) -> None:
        confined = self._store.confined_folder(file.parent)
        if confined is None and (link := releases.find_link(file.parent)) and self._had_sandbox(link):
            confined = link
        if confined not in (None, self._link, self._file.parent):
            raise SwitchError(
                f"{display_path(self._file)} includes {file}, which would then run outside the sandbox of {confined}: "
                'start it there, and write app = { name = "NAME" }'
            )

    def _read_allow_list(self, value: str) -> str:
        try:
            return allow_list_file.expand([value], opener=self._opener([value[1:]]))
        except ValueError as error:
            raise SwitchError(f"--egress-allow {error}") from None

    def _check_permissions(self, wanted: Confinement, plan: Plan, given_lists: Mapping[str, str]) -> None:
        """Raise SwitchError if the files ask for more than the user has accepted. Otherwise note what they ask for."""
        asked = permissions.of_plan(plan)
        given = permissions.of_host_ports(wanted.host_ports)
        for value, entries in given_lists.items():
            is_editable = value.startswith("@") and files.may_redirect(wanted.sandbox, value[1:])
            if is_editable:
                asked |= permissions.of_allow_list(entries)
            if not is_editable or self._stored is None or value not in self._stored.egress_allow:
                given |= permissions.of_allow_list(entries)
        if self._choices.name is not None:
            given.add(Permission(permissions.NAME, plan.name))
        self._added = permissions.missing(asked, wanted.accepted | given)
        refused = [each for each in self._added if self._stored is not None or each.opens_network]
        if refused and not self._given.accept_changes:
            repeat = f"add {_ACCEPT}" if self._is_up else f"run `appswitch app up {_ACCEPT}`"
            raise SwitchError(
                f"{display_path(self._file)} or a file that it uses would widen the sandbox, by "
                f"{format_names(map(str, refused))}: undo that, or {repeat} if you want it"
            )
        # A folder may have several copies. Anything else is forgotten once the files have stopped asking for it.
        names = {each for each in wanted.accepted if each.key == permissions.NAME}
        self._wanted = wanted._replace(accepted=frozenset(asked | names))


def opener_for(copies: UserCopies, file: Path) -> Opener:
    """Return the function with which to open an application file whose plan is not needed. Raises SwitchError."""
    store = copies.confinements
    folder = store.confined_folder(releases.real(file.parent))
    return os.open if folder is None else _visible_files(copies, store.read(folder).sandbox).opener()


def _visible_files(copies: UserCopies, sandbox: SandboxSettings) -> files.VisibleFiles:
    run_dir = client.run_dir_for(copies.run_dir_option, os.environ, os.geteuid())
    return files.VisibleFiles(sandbox, os.environ, run_dir.path, copies.homes)


def _with_proxy(given: SandboxChoices, old: Confinement) -> Confinement:
    """Return the confinement with the proxy of the options. Another proxy does not inherit the password."""
    url = given.egress_proxy
    new = old if url in (None, old.egress_proxy) else old._replace(egress_proxy=url or "", password_file="")
    if (path := given.egress_proxy_password_file) is not None:
        new = new._replace(password_file=os.path.abspath(os.path.expanduser(path)))
    try:
        server = proxy.parse_option(new.egress_proxy) if new.egress_proxy or url is not None else None
    except ValueError as error:
        raise UsageError(f"{_PROXY} {error}") from None
    try:
        proxy.check_password(server, has_password=bool(new.password_file))
    except ValueError as error:
        raise UsageError(str(error)) from None
    return new


def _variable_name(text: str) -> str:
    try:
        environment.check_name(text)
    except ValueError as error:
        raise UsageError(f"--pass-env {error}") from None
    return text


def _with_absolute_file(value: str) -> str:
    return f"@{os.path.abspath(os.path.expanduser(value[1:]))}" if value.startswith("@") and value[1:] else value


def _writable_lists(confinement: Confinement) -> list[str]:
    """Return the files of --egress-allow that the sandbox could write, unless they are made read-only."""
    sandbox = confinement.sandbox
    paths = (os.path.realpath(value[1:]) for value in confinement.egress_allow if value.startswith("@"))
    return [path for path in paths if sandbox.may_write(path) and sandbox.shows(path) and path not in sandbox.write]
