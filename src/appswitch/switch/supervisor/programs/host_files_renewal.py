"""Rewrites a running program's own files of /etc (launch.host_files), and mounts them again.

The program may have changed its private directory and its mounts. This code runs outside its sandbox's Landlock rules,
and as root where root has made the namespace. So it opens each file once, follows no link, and mounts by descriptor.
"""

import errno
import logging
import os
import socket
import stat
from collections.abc import Iterator

from appswitch.control.paths import RunDir
from appswitch.launch import accounts, host_files, nsswitch
from appswitch.launch.host_files import HOSTS, RESOLV_CONF
from appswitch.linux import libc
from appswitch.linux.isolation import mounts, untrusted
from appswitch.model.address import unpack
from appswitch.model.sandbox import home as homes
from appswitch.switch.registry import ProgramEntry

log = logging.getLogger("appswitch.supervisor")


def copied_paths() -> tuple[str, ...]:
    """Return the host's files from whose text a program's own are made."""
    return HOSTS, nsswitch.path(), accounts.PASSWD, accounts.GROUP


class Renewal:
    """A snapshot of the host's files, taken in the switch's own mount namespace."""

    def __init__(self, run_dir: RunDir) -> None:
        self._private_dir = os.path.realpath(run_dir.stats)
        self._resolv_conf = os.path.realpath(run_dir.resolv_conf)
        self._resolv_conf_id = host_files.file_id(self._resolv_conf)
        self._host_ids = host_files.file_ids()
        self._hostname = socket.gethostname()
        self._texts = {path: _read_from_host(path) for path in copied_paths()}

    def apply(self, entry: ProgramEntry) -> Iterator[str]:
        """Renew the files in a mount namespace of the program, which this process has entered. Yield the errors."""
        try:
            folder = mounts.open_exactly(self._private_dir)
        except FileNotFoundError:
            return
        with libc.closing_fd(folder):
            if not _exists(folder, os.path.basename(HOSTS)):
                return  # this namespace does not descend from `host_files.install`
            for target in (RESOLV_CONF, *self._texts):
                try:
                    if target == RESOLV_CONF:
                        self._renew_resolv_conf()
                    else:
                        self._renew_copy(entry, folder, target)
                except OSError as error:
                    yield f"{target}: {error.strerror}"

    def _renew_resolv_conf(self) -> None:
        with libc.closing_fd(mounts.open_exactly(self._resolv_conf)) as source:
            if _id_of(source) != self._resolv_conf_id:
                raise PermissionError(errno.EPERM, f"{self._resolv_conf} is not the switch's file")
            self._cover(RESOLV_CONF, source)

    def _renew_copy(self, entry: ProgramEntry, folder: int, target: str) -> None:
        """Rewrite and mount the program's version of a file, if it has one. Raises OSError."""
        name = os.path.basename(target)
        text = self._texts[target]
        if target == HOSTS:
            vip = unpack(entry.identity.vip)
            machine = (self._hostname, vip) if entry.own_address else None
            text = host_files.hosts(text, entry.hostname or self._hostname, entry.own_address or vip, machine)
        elif target in (accounts.PASSWD, accounts.GROUP):
            text = accounts.extended(text, _read(folder, name + host_files.ADDED_SUFFIX))
        else:
            text = nsswitch.for_programs(text)
        if target == accounts.PASSWD:
            uid = entry.identity.uid
            if home := homes.home_in(os.fsdecode(_read(folder, homes.PASSWD_COPY)), uid):
                name = homes.PASSWD_COPY
                text = os.fsencode(homes.with_home(os.fsdecode(text), uid, home))
        if not _exists(folder, name):
            return
        # A nested namespace may be another user's, or read-only. Then the work in the outer one has written the file.
        may_write = os.fstat(folder).st_uid == os.geteuid() and not os.fstatvfs(folder).f_flag & os.ST_RDONLY
        with libc.closing_fd(_open(folder, name, os.O_WRONLY if may_write else os.O_PATH)) as file:
            if may_write:
                _overwrite(file, text)
            elif not _is_current(_read(folder, name), text):
                raise PermissionError(errno.EPERM, "the program's copy is outdated, and cannot be written there")
            self._cover(target, file)

    def _cover(self, target: str, source: int) -> None:
        """Mount an open file over `target` if that is the host's file, so that the program's own mounts stay."""
        try:
            place = mounts.open_exactly(target)
        except FileNotFoundError:
            return
        with libc.closing_fd(place):
            if _id_of(place) == self._host_ids[target]:
                with libc.closing_fd(mounts.clone(source, mounts.READ_ONLY)) as mount:
                    mounts.attach(mount, place)


def _read_from_host(path: str) -> bytes:
    try:
        return untrusted.read_file(path)
    except OSError as error:
        log.warning("programs do not get the entries of %s: %s", path, error.strerror)
        return b""


def _id_of(file: int) -> tuple[int, int]:
    status = os.fstat(file)
    return status.st_dev, status.st_ino


def _exists(folder: int, name: str) -> bool:
    return os.access(name, os.F_OK, dir_fd=folder, effective_ids=True, follow_symlinks=False)


def _open(folder: int, name: str, flags: int) -> int:
    """Open a regular file of the private directory. Raises OSError for a link of any kind, a mount or a pipe."""
    refusal = PermissionError(errno.EPERM, f"{name} is not the program's own file")
    try:
        file = mounts.open_in(folder, name, flags)
    except OSError as error:
        raise (refusal if error.errno in (errno.ELOOP, errno.EXDEV, errno.ENXIO) else error) from None
    status = os.fstat(file)
    if not stat.S_ISREG(status.st_mode) or status.st_nlink != 1:
        os.close(file)
        raise refusal
    return file


def _read(folder: int, name: str) -> bytes:
    """Return the contents of a file of the private directory, or nothing if it is missing. Raises OSError."""
    if not _exists(folder, name):
        return b""
    with libc.closing_fd(_open(folder, name, os.O_RDONLY)) as file:
        return os.read(file, min(os.fstat(file).st_size, untrusted.MAX_FILE_SIZE))


def _is_current(copy: bytes, text: bytes) -> bool:
    """Return whether a copy has this text. Padding and the lines of `--hosts-cache` follow an empty line."""
    return copy == text or copy.startswith(text + b"\n")


def _overwrite(file: int, text: bytes) -> None:
    """Replace a file's text. It may have readers, so it is padded with newlines instead of shrinking."""
    if (size := os.fstat(file).st_size) > untrusted.MAX_FILE_SIZE:  # the program has enlarged it
        size = len(text)
        os.ftruncate(file, size)
    os.write(file, text.ljust(size, b"\n"))
