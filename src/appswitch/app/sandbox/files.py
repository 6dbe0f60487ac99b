"""Checks the paths that an unconfined command uses for a copy in a sandbox, whose programs can create any link."""

import os
import shlex
import sys
from collections.abc import Iterable, Mapping, Sequence
from itertools import product
from pathlib import Path

from appswitch.app.file.reading import Opener, display_path
from appswitch.app.sandbox.settings import SandboxSettings
from appswitch.control.errors import SwitchError
from appswitch.features.sandbox.launch.survey import Survey
from appswitch.linux import libc
from appswitch.model.sandbox.layout import contains
from appswitch.model.sandbox.request import NEEDED_OPTIONS, SandboxError, SandboxRequest
from appswitch.util.installation import contents
from appswitch.util.text.argument_parser import OptionParser


class VisibleFiles:
    """Knows which of the host's files a sandbox would see. Raises SwitchError if the sandbox could not start.

    `homes` has the real paths of the user's state homes.
    """

    def __init__(
        self, sandbox: SandboxSettings, environ: Mapping[str, str], run_dir: str, homes: Sequence[str]
    ) -> None:
        self._sandbox = sandbox
        _check_stored_paths(sandbox)
        values = OptionParser(NEEDED_OPTIONS).parse(sandbox.options(sandbox.folder))
        assert values is not None
        try:
            survey = Survey.take(SandboxRequest(values), dict(environ), "", run_dir, sandbox.folder)
        except SandboxError as error:
            raise SwitchError(str(error)) from None
        self._layout = survey.layout
        self.warnings = survey.warnings
        _check_own_files(sandbox, homes)

    def opener(self, chosen: Iterable[str] = ()) -> Opener:
        """Return a function that opens only files that the sandbox can read, and raises SwitchError for others.

        It also opens the `chosen` paths, which the user has typed, unless the sandbox could have redirected them.
        """
        trusted = {path for path in chosen if not may_redirect(self._sandbox, path)}

        def open_visible(path: str, flags: int) -> int:
            if path in trusted:
                return os.open(path, flags)
            # The check is of the opened file, because a link may change at any moment.
            with libc.closing_fd(os.open(path, os.O_PATH)) as fd:
                real_path = os.readlink(f"/proc/self/fd/{fd}")
                self.check(path, real_path)
                self.check(path, real_path.removesuffix(" (deleted)"))  # the kernel's mark for a replaced file
                return os.open(f"/proc/self/fd/{fd}", flags | os.O_NONBLOCK)

        return open_visible

    def check_secret(self, option: str, path: str) -> None:
        """Raise SwitchError unless an option names a regular file that the sandbox can neither read nor replace."""
        if not os.path.isfile(path):
            raise SwitchError(f"{option}: {path} is not a regular file: name one, because it is read at each start")
        if may_redirect(self._sandbox, path) or self._layout.is_visible(os.path.realpath(path)):
            raise SwitchError(f"{option}: the sandbox could read or replace {path}: keep it in another folder")

    def check(self, path: str, real_path: str) -> None:
        """Raise SwitchError unless the sandbox sees `real_path`, to which a path of the application's files leads."""
        if self._layout.is_visible(real_path):
            return
        subject = real_path if path == real_path else f"{display_path(Path(path))} ({real_path})"
        if self._sandbox.hides(real_path):
            advice = "give --env-file none if it is an env file, or give --hide again without it"
            raise SwitchError(f"the application uses {subject}, which --hide keeps from its sandbox: {advice}")
        flags = shlex.join(word for each in (*self._sandbox.read, real_path) for word in ("--read", each))
        raise SwitchError(
            f"the application uses {subject}, which is outside its sandbox: undo that, or let the sandbox read it by "
            f"adding {flags} to `appswitch app up`"
        )


def may_redirect(sandbox: SandboxSettings, path: str) -> bool:
    """Return whether an absolute path passes through a place where the sandbox can create a link."""
    return any(sandbox.may_write(os.path.realpath(each)) for each in (Path(path), *Path(path).parents))


def resolve(sandbox: SandboxSettings, option: str, text: str) -> str:
    """Return the real path for a value of --read, --write or --hide. Raises SwitchError."""
    path = os.path.abspath(os.path.expanduser(text))
    if not text or not os.path.exists(path):
        raise SwitchError(f"{option}: {text or repr(text)} does not exist: name an existing file or folder")
    real_path = os.path.realpath(path)
    if may_redirect(sandbox, path) and not sandbox.may_write(real_path):
        raise SwitchError(
            f"{option}: {text} leads to {real_path} by a link that the sandbox can change: if you mean it, "
            "name that path"
        )
    return real_path


def _check_stored_paths(sandbox: SandboxSettings) -> None:
    """Raise SwitchError if a path no longer is what the user has named."""
    for option, stored in (("--read", sandbox.read), ("--write", sandbox.write), ("--hide", sandbox.hide)):
        for path in stored:
            if not os.path.exists(path) or os.path.realpath(path) != path:
                raise SwitchError(
                    f"{path} of {option} is gone, or has become a link: restore it, or give `appswitch app up` the "
                    f"option {option} again, with other paths or none"
                )


def _check_own_files(sandbox: SandboxSettings, homes: Sequence[str]) -> None:
    """Raise SwitchError if the sandbox could change what confines it."""
    for folder, state in product(sandbox.writable, homes):
        if contains(folder, state) or contains(state, folder):
            raise SwitchError(
                f"the sandbox could write {folder}, and so change its own settings in {state}: use a project's folder, "
                "and give --write only what the parts need"
            )
    for path in filter(None, (sys.executable, contents.PATH, *sys.path)):
        if may_redirect(sandbox, os.path.abspath(path)):
            raise SwitchError(
                f"the sandbox could write {path}, from which AppSwitch runs, and so leave at a part's next start: use "
                "an AppSwitch that is installed elsewhere, and a PYTHONPATH without that folder"
            )
