"""Finds the git hooks that would behave differently in a sandbox, where git itself would exit with 0."""

import os

from appswitch.features.sandbox.launch import paths
from appswitch.model.sandbox import git_index
from appswitch.model.sandbox.layout import HIDDEN, SandboxLayout

#: The hooks of githooks(5) that commands in a worktree run.
_NAMES = (
    *("pre-commit", "pre-merge-commit", "prepare-commit-msg", "commit-msg", "post-commit", "pre-push", "pre-rebase"),
    *("post-checkout", "post-merge", "post-rewrite", "applypatch-msg", "pre-applypatch", "post-applypatch"),
    *("pre-auto-gc", "reference-transaction", "post-index-change", "sendemail-validate"),
)
#: The kernel reads this much of a script's first line.
_MAX_SHEBANG_SIZE = 256


class GitHooks:
    """The hooks of one worktree. `folders` are where git may look for them, and `index` is the path of its index."""

    def __init__(self, layout: SandboxLayout, worktree: str, folders: list[str], index: str) -> None:
        self._layout = layout
        self._worktree = worktree
        self._folders = list(dict.fromkeys(folders))
        self._index = index
        entries = (entry for folder in self._folders for entry in paths.list_folder(folder))
        self.files = sorted(entry.path for entry in entries if entry.name in _NAMES and paths.is_program(entry.path))

    def warnings(self) -> list[str]:
        """Return warnings of the hooks that cannot run, and of those that git cannot update."""
        warnings = []
        for hook in self.files:
            if missing := self._missing(hook) or self._missing(_interpreter(hook)):
                warnings.append(
                    f"git's {os.path.basename(hook)} hook cannot run, because {missing} is missing in the sandbox: "
                    f"add --read {_quoted(missing)}"
                )
        for folder in map(scripts_folder, self._folders):
            if self._is_tracked_and_protected(real := os.path.realpath(folder)):
                shown = _shortened(real)
                warnings.append(
                    f"git tracks the hooks in {shown}, which are read-only in the sandbox, so `git commit -a` after a "
                    f"switch or merge can undo changes to them: to let the program edit them, add --write "
                    f"{_quoted(shown)}"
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

    def _is_tracked_and_protected(self, folder: str) -> bool:
        if not folder.startswith(f"{self._worktree}/") or self._layout.is_writable(folder):
            return False
        name = folder[len(self._worktree) + 1 :]
        if name.startswith(".git/"):  # the usual case, in which the index need not be read
            return False
        return git_index.is_tracked(paths.read_bytes(self._index, git_index.MAX_SIZE), os.fsencode(name))


def scripts_folder(hooks_folder: str) -> str:
    """Return the folder that has all the hooks' scripts. Husky's hooks in .husky/_ only start those in .husky."""
    return os.path.normpath(hooks_folder).removesuffix("/_")


def _interpreter(script: str) -> str:
    line = paths.read_bytes(script, _MAX_SHEBANG_SIZE).partition(b"\n")[0]
    words = line[2:].split() if line.startswith(b"#!") else []
    return os.fsdecode(words[0]) if words else ""


def _shortened(path: str) -> str:
    """Return a path as the user would type it in the current folder."""
    try:
        return path.removeprefix(f"{os.getcwd()}/")
    except OSError:
        return path


def _quoted(path: str) -> str:
    """Quote a path for a shell. shlex would import `re`, which slows every start."""
    if all(character.isalnum() or character in "/._-@+" for character in path):
        return path
    return "'" + path.replace("'", "'\\''") + "'"
