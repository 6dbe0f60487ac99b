"""Decides which of a sandbox's discarded files are worth a report, and words the reports at its exit.

The report leaves out the temporary folders, caches such as `~/.cache` and `~/.npm`, lock files of tools, and shell
histories.
"""

lazy from collections.abc import Sequence

from appswitch.model.sandbox.layout import PRIVATE, SandboxLayout, contains

_MAX_NAMED = 5
#: What tools keep in the home folder, and create again if it is missing.
_REPLACEABLE = (
    *(".npm", ".node-gyp", ".pnpm-store", ".local/share/pnpm/store", ".local/state/pnpm", ".yarn/berry"),
    *(".cargo/registry", ".cargo/git", ".rustup/downloads", "go/pkg", ".config/go/telemetry", ".nuget/packages"),
    *(".m2/repository", ".m2/wrapper", ".gradle/daemon", ".gradle/native", ".gradle/wrapper", ".java/fonts"),
    *(".gem/specs", ".local/share/gem/specs", ".local/share/virtualenv", ".conda/pkgs", ".pki", ".dbus"),
    *(".lesshst", ".local/state/lesshst", ".viminfo", ".wget-hsts", ".zcompdump"),
)
#: Among a tool's own files, these endings mark a cache or a temporary file.
_TEMPORARY_ENDINGS = ("cache", "caches", "_history", ".lock", ".pid", ".tmp")


def name_some(items: Sequence[object]) -> str:
    """Return the first few items, separated by commas, and the number of the others."""
    more = f" and {len(items) - _MAX_NAMED:,} more" if len(items) > _MAX_NAMED else ""
    return ", ".join(map(str, items[:_MAX_NAMED])) + more


class DiscardRules:
    """Knows which files matter in the private folders of one layout.

    `home` is the real path of the user's home folder. `temporary` has the folders for temporary files and caches.
    `surroundings` is the outermost folder around the project that exists only to hold it, or "".
    """

    def __init__(
        self, layout: SandboxLayout, home: str, temporary: list[str], surroundings: str, *, suggests_home: bool
    ) -> None:
        self._home = home
        self._temporary = temporary
        self._surroundings = surroundings
        self._suggests_home = suggests_home
        self._ignored = {*layout.entries, *layout.files, *temporary, *(f"{home}/{path}" for path in _REPLACEABLE)}
        #: The private folders to search.
        self.folders = [
            path
            for path, access in layout.entries.items()
            if access == PRIVATE
            and path not in layout.copies
            and (contains(path, surroundings) or not (path in temporary or self._is_cache(path, is_folder=True)))
        ]

    def ignore(self, paths: list[str]) -> None:
        """Leave out further paths that the sandbox itself creates."""
        self._ignored.update(paths)

    def matters(self, path: str, *, is_folder: bool) -> bool:
        """Return whether to report a file, or to search a folder, given that the folder above it is searched."""
        if path in self._ignored or self._is_cache(path, is_folder=is_folder):
            return False
        return path == self._surroundings or path.rpartition("/")[0] not in self._temporary

    def describe(self, paths: list[str]) -> str:
        """Return the report of these files. It names visible files before those that tools keep for themselves."""
        ordered = sorted(paths, key=lambda path: ("/." in path.removeprefix(self._home), path.count("/"), path))
        remedy = "to keep work, add its folder with --write"
        if self._suggests_home:  # sharing the real settings would expose keys, and let the program plant commands
            remedy += "; to keep settings and logins, give the sandbox its own home with --home"
        return f"the sandbox has discarded {name_some(ordered)}: {remedy}"

    def _is_cache(self, path: str, *, is_folder: bool) -> bool:
        name = path.rpartition("/")[2].lower()
        if not path.startswith(f"{self._home}/."):  # the user's own files may have any name
            return is_folder and name in ("__pycache__", ".cache")
        return name.endswith(_TEMPORARY_ENDINGS) or (is_folder and name == "tmp")
