"""Protects the scripts to which git's hooks are linked, and finds the hooks that cannot run in a sandbox."""

import os

from appswitch.features.sandbox.launch import paths
from appswitch.model.sandbox.git_guards import HOOK_NAMES
from appswitch.model.sandbox.home import quoted
from appswitch.model.sandbox.layout import HIDDEN, SandboxLayout

#: The search for a hook's hard links ends after so many files. Any further link stays writable.
_MAX_SEARCHED = 200_000
#: So much of a hook's script is searched for the programs that it runs.
_MAX_SCRIPT_SIZE = 16 << 10
_SEPARATORS = bytes.maketrans(b"\"'=;()!", b"       ")


class GitHooks:
    """The hooks of one worktree. `folders` are where git may look for them, and `repository` is its git folder."""

    def __init__(self, layout: SandboxLayout, folders: list[str], repository: str) -> None:
        self._layout = layout
        self._folders = folders
        self.repository = repository
        entries = (entry for folder in dict.fromkeys(folders) for entry in paths.list_folder(folder))
        self.files = sorted(each.path for each in entries if each.name in HOOK_NAMES and paths.is_program(each.path))

    def cannot_get(self, name: str) -> bool:
        """Return whether this hook is missing, and the program cannot install it."""
        return not any(
            os.path.lexists(f"{folder}/{name}") or self._layout.is_writable(os.path.realpath(folder))
            for folder in self._folders
        )

    def warnings(self) -> list[str]:
        """Return warnings of the hooks that cannot run. Git skips those, and lefthook's script exits with 0."""
        warnings = []
        for hook in self.files:
            if missing := next(filter(None, map(self._missing, (hook, *_named_paths(hook)))), ""):
                warnings.append(
                    f"git's {os.path.basename(hook)} hook cannot run, because {missing} is missing in the sandbox: "
                    f"add --read {_quoted(missing)}"
                )
        return warnings

    def _missing(self, path: str) -> str:
        """Return the path that the sandbox needs in order to open a file of the host, or "" if it needs none."""
        if not paths.is_program(path):
            return ""
        try:
            real, links = paths.resolve(path)
        except OSError:
            return ""
        if self._layout.access(real) == HIDDEN:  # by the user's choice
            return ""
        if all(self._layout.is_visible(link) or link in self._layout.links for link in links):
            return "" if self._layout.is_visible(real) else real
        if path in links and self._layout.is_visible(path):  # --read refuses a link in a writable folder
            return os.path.normpath(os.path.join(os.path.dirname(path), links[path]))
        return path


def protect_linked_scripts(layout: SandboxLayout, folder: str, worktree: str) -> None:
    """Protect the files of which a folder of hooks has a symbolic or a hard link, unless that folder is writable."""
    if layout.is_writable(os.path.realpath(folder)):
        return
    shared = []
    for entry in paths.list_folder(folder):
        try:
            if entry.is_symlink():
                _protect_target(layout, entry.path)
            if entry.is_file() and entry.stat().st_nlink > 1:
                shared.append(entry.stat())
        except OSError:
            continue  # the program has the same permissions
    if shared:
        _protect_hard_links(layout, shared, worktree)


def _protect_target(layout: SandboxLayout, link: str) -> None:
    """Protect a link's target. An empty folder, which git ignores, takes the place of a missing one. Raises OSError."""
    target = os.path.realpath(link)
    if layout.is_writable(target) and not os.path.lexists(target):
        os.makedirs(target, 0o600)
    paths.protect(layout, link)


def _protect_hard_links(layout: SandboxLayout, files: list[os.stat_result], worktree: str) -> None:
    inodes = {file.st_ino for file in files}
    entries = paths.list_folder(worktree)
    for entry in entries:  # the list grows during the loop
        if not entry.is_dir(follow_symlinks=False):
            if entry.inode() in inodes:
                layout.protect(entry.path)
        elif entry.name != ".git" and len(entries) < _MAX_SEARCHED:
            entries += paths.list_folder(entry.path)


def scripts_folder(hooks_folder: str) -> str:
    """Return the folder that has all the hooks' scripts. Husky's hooks in .husky/_ only start those in .husky."""
    return os.path.normpath(hooks_folder).removesuffix("/_")


def _named_paths(hook: str) -> list[str]:
    """Return the absolute paths in a script, which begin with that of its interpreter."""
    script = paths.read_bytes(hook, _MAX_SCRIPT_SIZE)
    if not script.startswith(b"#!"):
        return []
    lines = [line for line in script[2:].splitlines() if not line.lstrip().startswith(b"#")]
    words = b" ".join(lines).translate(_SEPARATORS).split()
    return [os.fsdecode(word) for word in dict.fromkeys(words) if word.startswith(b"/") and b"\0" not in word]


def _quoted(path: str) -> str:
    """Quote a path for a shell, if it needs that."""
    if all(character.isalnum() or character in "/._-@+" for character in path):
        return path
    return quoted(path)
