"""Lists the files that a sandbox has written to its private folders, and that the user may miss."""

import os

from appswitch.linux import libc
from appswitch.model.sandbox.reports import DiscardRules

#: These bound the search, because the program has chosen the folders' contents.
_MAX_ENTRIES = 20_000
_MAX_DEPTH = 40


class DiscardedFiles:
    """Collects paths in `found`. It follows no symbolic link, and reads no file."""

    def __init__(self, rules: DiscardRules) -> None:
        self._rules = rules
        self._remaining = _MAX_ENTRIES
        self.found: list[str] = []

    def search(self, path: str, parent: int, name: str = ".", depth: int = 0) -> None:
        """Search the folder `name` of the open folder `parent`. In the sandbox, it is at `path`."""
        flags = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW
        try:
            with libc.closing_fd(os.open(name, flags, dir_fd=parent)) as folder, os.scandir(folder) as entries:
                listed = [entry for _, entry in zip(range(self._remaining), entries, strict=False)]
                self._remaining -= len(listed)
                # Hidden folders come last, so that a tool's many files do not crowd out the user's work.
                for entry in sorted(listed, key=lambda entry: entry.name.startswith(".")):
                    self._visit(f"{path}/{entry.name}", folder, entry, depth)
        except PermissionError:
            self.found.append(path)
        except OSError:
            pass  # a process that is still running has removed it

    def _visit(self, path: str, folder: int, entry: os.DirEntry[str], depth: int) -> None:
        if entry.is_dir(follow_symlinks=False) and depth < _MAX_DEPTH:
            if self._rules.matters(path, is_folder=True):
                self.search(path, folder, entry.name, depth + 1)
        elif entry.is_file(follow_symlinks=False) and self._rules.matters(path, is_folder=False):
            self.found.append(path)
