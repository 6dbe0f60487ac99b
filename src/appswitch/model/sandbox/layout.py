"""The layout of a sandbox's file system: which of the host's paths exist in it, and with what access.

All paths are absolute, and have no symbolic link except as their last component. An entry applies to everything below
it, unless a deeper entry says otherwise. A path that no entry covers does not exist.

The limit on the number of paths counts those that `run` adds by itself. A folder counts as one.
"""

from appswitch.model.sandbox.request import SandboxError

#: The host's file or folder, read-only or writable.
READ = "read"
WRITE = "write"
#: An empty, writable folder in memory, which disappears with the sandbox.
PRIVATE = "private"
#: An empty, read-only file or folder in the place of the host's.
HIDDEN = "hidden"
#: A writable folder above a protected path. It is a mount point, so that it cannot be renamed and replaced.
FIXED = "fixed"
#: A read-only copy of git's settings, without credentials.
FILTERED = "filtered"
#: The writable folder that is the lasting home.
HOME = "home"
#: The access of those kinds that only refine another. `mounts` tells them apart.
_BASIC_ACCESS = {FIXED: WRITE, HOME: WRITE, FILTERED: READ}

SYSTEM_FOLDERS = (
    "/bin",
    "/etc",
    "/lib",
    "/lib32",
    "/lib64",
    "/libx32",
    "/opt",
    "/sbin",
    "/sys",
    "/usr",
    "/gnu/store",
    "/nix/store",
    "/run/current-system",
    "/var/cache/fontconfig",
    "/var/lib/ca-certificates",
)
TEMPORARY_FOLDERS = ("/tmp", "/var/tmp", "/dev/shm")
DEVICES = ("/dev/full", "/dev/null", "/dev/random", "/dev/tty", "/dev/urandom", "/dev/zero")
#: The sandbox builds its own, or takes the host's as a whole.
_RESERVED = ("/", "/dev", "/dev/pts", "/proc")
#: The maximum number of entries, each of which is a mount, and their size in the form of `encode`.
MAX_ENTRIES = 2000
MAX_ENCODED_SIZE = 512 << 10


class SandboxLayout:
    """Collects the entries. Call `grant` for the user's own choices first, because they take precedence."""

    def __init__(self, working_folder: str = "") -> None:
        self._working_folder = working_folder
        #: The access of each path.
        self.entries: dict[str, str] = {}
        #: The host's symbolic links that lead to entries, with their targets.
        self.links: dict[str, str] = {}
        #: The private folders that start with a copy of the host's files, each with the `files` of `offer_copy`.
        self.copies: dict[str, dict[str, bytes] | None] = {}
        #: The texts of the files that the sandbox creates where it shows nothing of the host's.
        self.files: dict[str, str] = {}
        #: The texts that the sandbox shows in the place of these read-only files.
        self.filtered: dict[str, str] = {}
        #: The path of the lasting home, or "".
        self.home = ""
        #: The paths of `offer` and `offer_copy`, including those that needed no entry.
        self.offered: set[str] = set()
        self._granted: set[str] = set()

    def access(self, path: str) -> str | None:
        """Return the access that applies to a path, or None if no entry covers it."""
        while path:
            if access := self.entries.get(path):
                return _BASIC_ACCESS.get(access, access)
            path = path.rpartition("/")[0]
        return None

    def is_writable(self, path: str) -> bool:
        """Return whether the program can change the host's file at this path."""
        return self.access(path) == WRITE

    def is_untrusted(self, path: str) -> bool:
        """Return whether a program could have chosen what is at this path, in this sandbox or an earlier one here."""
        while path:
            if path == self._working_folder or self.entries.get(path) == WRITE:
                return True
            path = path.rpartition("/")[0]
        return False

    def is_visible(self, path: str) -> bool:
        """Return whether the program sees the host's file at this path."""
        return self.access(path) in (READ, WRITE)

    def is_granted(self, path: str) -> bool:
        """Return whether the user has asked for exactly this path."""
        return path in self._granted

    def grant(self, path: str, access: str) -> None:
        """Add an entry that the user has asked for. No automatic entry replaces it."""
        self.entries[path] = access
        self._granted.add(path)

    def make_private(self, path: str) -> None:
        """Put an empty folder at a path, unless the user has granted exactly that path, or hidden it."""
        if path not in self._granted and self.access(path) != HIDDEN:
            self.entries[path] = PRIVATE

    def offer(self, path: str, access: str = READ) -> None:
        """Add an automatic entry, unless the user has decided about the path, or it would uncover a private folder."""
        self.offered.add(path)
        if path in self._granted or self.access(path) in (access, WRITE, HIDDEN):
            return
        if not any(kind == PRIVATE and contains(path, other) for other, kind in self.entries.items()):
            self.entries[path] = access

    def offer_copy(self, path: str, files: dict[str, bytes] | None = None) -> None:
        """Add a private copy of a small folder, unless the sandbox has that path already.

        The copy has the folder's links and executable files, or else the names and contents in `files`.
        """
        self.offered.add(path)
        if self.access(path) in (None, PRIVATE) and not any(contains(path, other) for other in self.entries):
            self.entries[path] = PRIVATE
            self.copies[path] = files

    def protect(self, path: str) -> None:
        """Make a writable path read-only, unless the user has granted exactly that path."""
        if self.is_writable(path) and path not in self._granted:
            self.entries[path] = READ

    def filter(self, path: str, text: str) -> None:
        """Show another text in the place of a file that is read-only."""
        if self.access(path) == READ:
            self.entries[path] = READ
            self.filtered[path] = text

    def hide(self, path: str) -> None:
        """Hide a path, unless the user has granted exactly that path."""
        if path not in self._granted:
            self.entries[path] = HIDDEN

    def mounts(self) -> dict[str, str]:
        """Return the entries that change something, with each folder before its contents. Raises SandboxError."""
        result = SandboxLayout()
        for path in sorted(self.entries):
            access = self.entries[path]
            if access == READ and path in self.filtered:
                access = FILTERED
            elif path == self.home:
                access = HOME
            inherited = result.access(path)
            if access == inherited != PRIVATE or (access == HIDDEN and not self._needs_cover(path, inherited)):
                continue
            if inherited == WRITE:
                result._fix_parents(path)
            result.entries[path] = access
        if len(result.entries) > MAX_ENTRIES or len(encode(result.entries)) > MAX_ENCODED_SIZE:
            limit = f"{MAX_ENTRIES:,} paths of {MAX_ENCODED_SIZE >> 10} KiB in all"
            raise SandboxError(f"a sandbox takes at most {limit}: name the folders that contain them")
        return dict(sorted(result.entries.items()))

    def _needs_cover(self, hidden: str, inherited: str | None) -> bool:
        """Return whether a hidden path would otherwise exist: as the host's, or as a private folder around a mount."""
        if inherited == PRIVATE:
            return any(access != HIDDEN and contains(hidden, path) for path, access in self.entries.items())
        return inherited in (READ, WRITE)

    def _fix_parents(self, path: str) -> None:
        while (path := path.rpartition("/")[0]) not in self.entries:
            self.entries[path] = FIXED


def covers(mounts: dict[str, str]) -> dict[str, str]:
    """Return the entries that take away from a mounted folder. The kernel drops one if the host replaces its file."""
    layout = SandboxLayout()
    layout.entries = mounts
    return {
        path: access
        for path, access in mounts.items()
        if access in (READ, FILTERED, HIDDEN) and layout.is_visible(path.rpartition("/")[0])
    }


def describe(mounts: dict[str, str]) -> dict[str, list[str]]:
    """Return the paths by access, for `inspect`."""
    kinds = (HOME, WRITE, READ, FILTERED, PRIVATE, HIDDEN)
    return {kind: [path for path in mounts if mounts[path] == kind] for kind in kinds}


def contains(folder: str, path: str) -> bool:
    """Return whether `path` is `folder`, or lies below it."""
    return path == folder or path.startswith(folder.rstrip("/") + "/")


def check_working_folder(folder: str, homes: list[str], private_folders: list[str]) -> None:
    """Raise SandboxError if making this folder writable would open what a sandbox is meant to close."""
    advice = "change to a project's folder first"
    if folder == "/":
        raise SandboxError(f"--sandbox cannot run in /, because the current folder becomes writable: {advice}")
    for home in homes:
        if contains(folder, home):
            place = "your home folder" if folder == home else f"which contains your home folder, {home}"
            raise SandboxError(f"--sandbox cannot run in {folder}, {place}, because it would become writable: {advice}")
    is_shared = any(contains(folder, private) for private in (*private_folders, "/run", "/dev"))
    if is_shared or contains("/proc", folder) or contains("/sys", folder):
        raise SandboxError(f"--sandbox cannot run in {folder}, because other programs keep their files there: {advice}")


def check_grant(option: str, path: str) -> None:
    """Raise SandboxError for a path that --read, --write and --hide cannot take."""
    if path in _RESERVED or contains("/proc", path):
        raise SandboxError(f"{option} cannot take {path}, which the sandbox sets up itself: name a path that it needs")


def encode(mounts: dict[str, str]) -> bytes:
    """Return the entries in the form in which the switch keeps them: ACCESS:PATH, each followed by a zero byte.

    A refined kind follows an entry with its basic access, which a switch that does not know the kind then uses.
    """
    records = []
    for path, access in mounts.items():
        if access in _BASIC_ACCESS and access != FIXED:
            records.append(f"{_BASIC_ACCESS[access]}:{path}\0")
        records.append(f"{access}:{path}\0")
    return "".join(records).encode(errors="surrogateescape")


def decode(data: bytes) -> dict[str, str]:
    """Return the entries of `encode`. The data may come from any user, so anything malformed is left out."""
    records = data.decode(errors="surrogateescape").split("\0")[: 2 * MAX_ENTRIES]
    fields = (record.partition(":") for record in records)
    kinds = (READ, WRITE, PRIVATE, HIDDEN, *_BASIC_ACCESS)
    return {path: access for access, _, path in fields if access in kinds and path.startswith("/")}
