"""A switch's run directory: where it is, what it contains, and the checks of its ownership.

control.sock   the control socket, for commands and starting programs
api.sock       the HTTP API
switch.lock    contains the PID of the supervisor, the switch's main process, which locks it (flock(2)) while it runs
switch.log     the log of all the switch's processes (logfile.py); it becomes RUN_DIR.log when the switch stops
table/ stats/ state/ l/   the service table, counters, state that outlives a worker, and listeners' sockets
shared/        marks the virtual IPs that several programs share, whose UDP binds must wait for the relay
router.sock    writers of the table notify the router (the process that talks to other hosts) of their changes here
udp.sock       workers (which answer programs' socket calls) notify the relay (which forwards UDP) of bound sockets here
dns.sock resolv.conf      the resolver's socket, and the file that programs see as /etc/resolv.conf

In a shell without XDG_RUNTIME_DIR, commands also look in /run/user/UID/appswitch if there is no switch in /tmp, so that
they find the switch of a login session.
"""

import os
import stat
from collections.abc import Mapping

from appswitch.control.errors import SwitchError

SYSTEM_RUN_DIR = "/run/appswitch"
_SYSTEM_STATE = "/var/lib/appswitch"
RUN_DIR_VARIABLE = "APPSWITCH_RUN_DIR"
#: sun_path holds 108 bytes, including the terminating NUL (unix(7)).
_MAX_SOCKET_PATH = 107
_OTHERS_WRITE = stat.S_IWGRP | stat.S_IWOTH
_SOCKETS = ("control.sock", "api.sock", "dns.sock", "dns.sock.new", "udp.sock", "router.sock")
_KNOWN_FILES = (*_SOCKETS, "resolv.conf", "switch.log", "switch.log.old", "switch.log.new")
_KNOWN_DIRECTORIES = ("table", "stats", "state", "l", "shared")
#: The device and inode of each directory that was given to `trust_as_roots`.
_directories_of_root: set[tuple[int, int]] = set()


class RunDir:
    """The paths in and beside a run directory."""

    def __init__(self, path: str) -> None:
        try:
            self.path = os.path.abspath(path)
        except FileNotFoundError:
            raise SwitchError(
                f"the run directory {path} is invalid, because the current directory was removed: give its "
                "absolute path"
            ) from None
        self.control = f"{self.path}/control.sock"
        self.api = f"{self.path}/api.sock"
        self.lock = f"{self.path}/switch.lock"
        self.log = f"{self.path}/switch.log"
        self.table = f"{self.path}/table"
        self.stats = f"{self.path}/stats"
        self.state = f"{self.path}/state"
        self.pids = f"{self.path}/state/pids"
        self.resolv_conf = f"{self.path}/resolv.conf"
        # These are beside the directory, because they outlive the switch.
        self.last_log = f"{self.path}.log"  # the previous switch's log
        self.last_failure = f"{self.path}.failure"  # why the previous switch stopped by itself (last_failure.py)
        self.unserved = f"{self.path}.unserved"  # the programs that have outlived their switch (unserved_programs.py)
        self.missed_starts = f"{self.path}.missed"  # the containers that found no switch (missed_starts.py)
        self.standby = f"{self.path}.standby"  # for the process that serves programs while the switch is down

    def __eq__(self, other: object) -> bool:
        return isinstance(other, RunDir) and self.path == other.path

    def __hash__(self) -> int:
        return hash(self.path)

    def __str__(self) -> str:
        return self.path

    def is_same(self, other: RunDir) -> bool:
        """Return whether both paths lead to one place, which need not exist."""
        return os.path.realpath(self.path) == os.path.realpath(other.path)


def user_run_dir(environ: Mapping[str, str], uid: int) -> RunDir:
    """Return the default run directory of this user's own switch. find_switch.c has the same rules.

    A shell without XDG_RUNTIME_DIR, such as that of cron or `su`, uses the switch of the user's login session if it has
    none of its own. It starts none there, because a logout would remove it.
    """
    if uid == 0:
        return RunDir(SYSTEM_RUN_DIR)
    runtime_dir = environ.get("XDG_RUNTIME_DIR", "")
    try:
        if os.path.isabs(runtime_dir) and os.stat(runtime_dir).st_uid == uid:
            return RunDir(f"{runtime_dir}/appswitch")
    except OSError:
        pass
    in_tmp, session, _ = default_run_dirs(uid)
    return session if not os.path.exists(in_tmp.control) and _has_own_socket(session, uid) else in_tmp


def default_run_dirs(uid: int) -> list[RunDir]:
    """Return the usual places of the switches that a user gets without naming one, in any environment."""
    if uid == 0:  # any user could create root's folder in /tmp
        return [RunDir(SYSTEM_RUN_DIR)]
    return [RunDir(f"/tmp/appswitch-{uid}"), RunDir(f"/run/user/{uid}/appswitch"), RunDir(SYSTEM_RUN_DIR)]


def _has_own_socket(run_dir: RunDir, uid: int) -> bool:
    try:
        return os.stat(run_dir.control).st_uid == uid
    except OSError:
        return False


def user_state(environ: Mapping[str, str]) -> str:
    """Return the directory for a user's files that outlive a switch."""
    base = environ.get("XDG_STATE_HOME", "")
    if not os.path.isabs(base):
        base = os.path.join(environ.get("HOME", "/nonexistent"), ".local/state")
    return f"{base}/appswitch"


def membership_file(run_dir: RunDir, environ: Mapping[str, str], uid: int) -> str:
    """Return the path of the file that saves a switch's membership across restarts. It contains the cluster's keys."""
    if run_dir != user_run_dir(environ, uid):
        return f"{run_dir}.cluster"
    if uid == 0:
        return f"{_SYSTEM_STATE}/cluster.json"
    return f"{user_state(environ)}/cluster.json"


def explicit_run_dir(option: str | None, environ: Mapping[str, str]) -> RunDir | None:
    """Return the directory that --run-dir or the environment names, if any. Raises SwitchError if `option` is ""."""
    if option == "":
        raise SwitchError("--run-dir needs the name of a directory: give one, or leave it out")
    path = option or environ.get(RUN_DIR_VARIABLE)
    return RunDir(path) if path else None


def check_path(run_dir: RunDir) -> None:
    """Raise SwitchError if the path is not UTF-8, which LMDB needs, or is too long for a socket address."""
    try:
        run_dir.path.encode()
    except UnicodeEncodeError:
        raise SwitchError(f"the run directory's path {run_dir} is not UTF-8: choose another with --run-dir") from None
    excess = len(os.fsencode(run_dir.control)) - _MAX_SOCKET_PATH
    if excess > 0:
        raise SwitchError(
            f"the run directory's path {run_dir} is {excess} bytes too long for a socket's address (unix(7)): "
            "choose a shorter one with --run-dir"
        )


def trust_as_roots(device: int, inode: int) -> None:
    """Let this process take a directory for root's, because a process of the user's outside has seen that it is.

    In a program's user namespace, root cannot be told from other users: all have the overflow ID (user_namespaces(7)).
    """
    _directories_of_root.add((device, inode))


def is_trusted_as_roots(run_dir: RunDir) -> bool:
    """Return whether `trust_as_roots` was called for this directory."""
    try:
        info = os.lstat(run_dir.path)
    except OSError:
        return False
    return (info.st_dev, info.st_ino) in _directories_of_root


def check_owner(run_dir: RunDir, uid: int, *, shared: bool) -> None:
    """Raise SwitchError unless user `uid` owns the directory. Raises FileNotFoundError if it does not exist.

    The owner controls the switch in it, and sees all that its programs do. With `shared`, root's directory is accepted
    too, and root may use any user's.
    """
    info = os.lstat(run_dir.path)
    if not stat.S_ISDIR(info.st_mode):
        kind = "a symbolic link" if stat.S_ISLNK(info.st_mode) else "no directory"
        raise SwitchError(f"{run_dir} is {kind}: choose another run directory with --run-dir")
    allowed = {uid, 0} if shared else {uid}
    if info.st_uid not in allowed and not (shared and (uid == 0 or is_trusted_as_roots(run_dir))):
        raise SwitchError(
            f"{run_dir} belongs to user {info.st_uid}, not to user {uid}: choose another directory with --run-dir"
        )


def check_private(run_dir: RunDir) -> None:
    """Raise SwitchError if other users can write to the directory, because they could substitute their own switch."""
    mode = os.stat(run_dir.path).st_mode
    if mode & _OTHERS_WRITE:
        raise SwitchError(
            f"others can write to {run_dir} (mode {stat.S_IMODE(mode):o}), so its switch cannot be trusted: ask its "
            f"owner to run `chmod go-w {run_dir}`, or choose another directory with --run-dir"
        )


def prepare(run_dir: RunDir, uid: int) -> None:
    """Create the directory, or check that it is this user's and is empty or a switch's. Raises SwitchError."""
    check_path(run_dir)
    try:
        os.mkdir(run_dir.path, 0o700)
    except FileExistsError:
        check_owner(run_dir, uid, shared=False)
    except OSError as error:
        raise SwitchError(
            f"cannot create the run directory {run_dir} ({error.strerror}): choose another with --run-dir"
        ) from None
    try:
        entries = os.listdir(run_dir.path)
        if entries and "switch.lock" not in entries:
            raise SwitchError(
                f"{run_dir} holds other files: give --run-dir a directory that is empty or does not exist yet"
            )
        # Other users must traverse root's directory to reach the control socket, whose own mode controls access.
        os.chmod(run_dir.path, 0o755 if uid == 0 else 0o700)
        for name in os.listdir(run_dir.path):
            _check_owner_of_file(f"{run_dir}/{name}", uid)
    except FileNotFoundError:
        pass  # a stopping switch has just removed it; the caller retries when it opens the lock
    except OSError as error:
        raise SwitchError(f"cannot use the run directory {run_dir}: {error.strerror}") from None


def _check_owner_of_file(path: str, uid: int) -> None:
    """Raise SwitchError if another user owns the file, having created it while the directory was writable."""
    try:
        owner = os.lstat(path).st_uid
    except FileNotFoundError:
        return
    if owner != uid:
        raise SwitchError(
            f"{path} belongs to user {owner}, not to user {uid}: remove it, or choose another directory with --run-dir"
        )


def remove_tree(path: str) -> None:
    """Remove a directory and its contents, without following symbolic links. Raises OSError.

    Importing `shutil` for this would load three compression libraries into every process of the switch.
    """
    for _, directories, files, parent in os.fwalk(path, topdown=False):
        for name in (*files, *directories):
            try:
                os.unlink(name, dir_fd=parent)
            except IsADirectoryError:
                os.rmdir(name, dir_fd=parent)
    os.rmdir(path)


def wipe(run_dir: RunDir, *, keep_log: bool) -> None:
    """Remove only a previous switch's files, or raise SwitchError. With `keep_log`, keep its log as switch.log.old."""
    path = run_dir.log
    try:
        if keep_log and os.path.exists(run_dir.log):
            os.replace(run_dir.log, run_dir.log + ".old")
        for name in _KNOWN_FILES:
            path = f"{run_dir}/{name}"
            if os.path.lexists(path) and not (keep_log and name == "switch.log.old"):
                os.unlink(path)
        for name in _KNOWN_DIRECTORIES:
            path = f"{run_dir}/{name}"
            if os.path.lexists(path):
                remove_tree(path)
    except FileNotFoundError:
        pass  # another process is removing the whole directory
    except OSError as error:
        raise SwitchError(
            f"{path}, which is in the way of a new switch, cannot be removed ({error.strerror or error}): remove it"
        ) from None


def create_subdirectories(run_dir: RunDir) -> None:
    for name in _KNOWN_DIRECTORIES:
        os.mkdir(f"{run_dir}/{name}", 0o700)


def is_lock(run_dir: RunDir, fd: int) -> bool:
    """Return whether `fd` refers to the directory's current lock file."""
    return is_same_file(fd, run_dir.lock)


def is_same_file(fd: int, path: str) -> bool:
    try:
        return os.path.samestat(os.fstat(fd), os.stat(path))
    except FileNotFoundError:
        return False
