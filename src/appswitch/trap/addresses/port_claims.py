"""Makes bind() and listen() fail between programs of one virtual IP, if either has `--exclusive-ports`.

Each program has its own network namespace and may have its own worker, so the kernel sees no conflict. Instead, a
worker appends a *claim* for each socket to the program's file in `state/ports/VIP/`, after it has read the other files
there under the directory's lock. A claim counts only while a process has its socket, which is checked at each conflict.
So a port is free the moment that it is closed, and a new worker needs no recovery.

The parts of an application also compete with the rows of other hosts. That is no lock.
"""

import errno
import fcntl
import os
import socket
import struct
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from socket import SOL_SOCKET
from typing import NamedTuple

from appswitch.linux import libc
from appswitch.linux.process import procfs
from appswitch.linux.sockets.sockopt import SO_PROTOCOL
from appswitch.linux.sockets.view import View
from appswitch.linux.syscalls.seccomp import Call
from appswitch.model.address import pack
from appswitch.model.apps import app_tags
from appswitch.model.identity import Identity
from appswitch.model.service import Service
from appswitch.model.serving.port_conflicts import Claimant, PortBinding, conflicts, conflicts_across_hosts
from appswitch.table.store import Table
from appswitch.trap.inspection import socket_descriptors
from appswitch.trap.inspection.socket_descriptors import Descriptor
from appswitch.trap.program import Failure, TrappedProgram, as_int

#: A `PortBinding`, and then the other fields of a `_Claim`. The size divides a page, so a full disk cuts no record.
_RECORD = struct.Struct("=HB16s????QQQxii8x")
_BINDING_FIELDS = len(PortBinding._fields)
#: A file loses the claims of closed sockets when it has doubled, and grown by at least this many.
_PRUNE_THRESHOLD = 128
_EXCLUSIVE = "exclusive"
_SHARED = "shared"
_UNFINISHED = "new"


class _Claim(NamedTuple):
    """A binding with its socket's inode, that of the Unix listener that replaces it or 0, and where to find them."""

    binding: PortBinding
    inode: int
    listener_inode: int
    namespace: int
    pid: int
    number: int

    def packed(self) -> bytes:
        return _RECORD.pack(*self.binding, *self[1:])


def binding_for(sock: View, name: tuple[bytes, int], *, is_listening: bool = False) -> PortBinding:
    """Return the binding that a socket of the program's namespace has at this address and port."""
    address, port = name
    is_v6 = sock.getsockopt(SOL_SOCKET, socket.SO_DOMAIN) == socket.AF_INET6
    return PortBinding(
        port=port,
        protocol=sock.getsockopt(SOL_SOCKET, SO_PROTOCOL),
        address=address,
        is_dual=is_v6 and not sock.getsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY),
        reuses_address=bool(sock.getsockopt(SOL_SOCKET, socket.SO_REUSEADDR)),
        reuses_port=bool(sock.getsockopt(SOL_SOCKET, socket.SO_REUSEPORT)),
        is_listening=is_listening,
    )


class PortClaims:
    """Reads all programs' claims, and writes those of one worker's programs."""

    def __init__(
        self,
        lookup: Callable[[bytes, int, int], tuple[list[Service], bool]],
        is_denied: Callable[[int], bool] = lambda _: False,
    ) -> None:
        """`lookup` is `Table.lookup`. `is_denied` tells whether the policy denies a program its name."""
        self._lookup = lookup
        self._is_denied = is_denied
        #: The number of records at which each program's file is pruned.
        self._limits: dict[int, int] = {}

    def check(self, program: TrappedProgram, binding: PortBinding) -> None:
        """Raise Failure(EADDRINUSE) if another program's socket excludes this binding."""
        rivals = _rivals(program, binding.port)
        opposed = (
            claim for holder, claim in rivals if conflicts(binding, claim.binding) and not self._is_denied(holder)
        )
        if any(_still_open(opposed)):
            raise Failure(errno.EADDRINUSE)
        identity = program.identity
        if app_tags.part_of(identity.name, identity.tags):
            rows, _ = self._lookup(identity.vip, binding.port, binding.protocol)
            if any(conflicts_across_hosts(identity, binding, row) for row in rows):
                raise Failure(errno.EADDRINUSE)

    def is_claimed(self, program: TrappedProgram, port: int) -> bool:
        """Return whether another program may keep this one from using a port."""
        return any(_rivals(program, port))

    @contextmanager
    def claiming(
        self, program: TrappedProgram, call: Call, sock: View, binding: PortBinding, listener: View | None = None
    ) -> Iterator[None]:
        """Check a binding, and claim it for the call's socket unless the block raises. The block must bind or listen.

        `listener` is about to replace the socket.
        """
        size_before = None
        if program.identity.named:
            claim = _Claim(
                binding=binding,
                inode=os.fstat(sock.fileno()).st_ino,
                listener_inode=0 if listener is None else os.fstat(listener.fileno()).st_ino,
                namespace=procfs.network_namespace(call.tid),
                pid=program.group(call.tid),
                number=as_int(call.a0),
            )
            try:
                with locked_ports(program):
                    self.check(program, binding)
                    size_before = self._append(program, claim)
            except OSError:  # the disk is full, which must not stop a program that has asked for no lock
                if program.options.exclusive_ports:
                    raise
        try:
            yield
        except BaseException:
            if size_before is not None:
                os.truncate(_path(program), size_before)
            raise

    def _append(self, program: TrappedProgram, claim: _Claim) -> int:
        """Add a claim to the program's file, and return its offset."""
        path = _path(program)
        with suppress(FileNotFoundError):
            if os.path.getsize(path) >= self._limits.get(program.number, _PRUNE_THRESHOLD) * _RECORD.size:
                self._prune(program)
        with open(path, "ab", buffering=0) as file:
            offset = file.tell()
            file.write(claim.packed())
        return offset

    def _prune(self, program: TrappedProgram) -> None:
        remaining = list(_still_open(_read(_path(program))))
        unfinished = f"{_directory(program)}/{_UNFINISHED}"
        with open(unfinished, "wb") as file:
            file.writelines(claim.packed() for claim in remaining)
        os.replace(unfinished, _path(program))
        self._limits[program.number] = 2 * len(remaining) + _PRUNE_THRESHOLD

    def forget_program(self, program: TrappedProgram) -> None:
        self._limits.pop(program.number, None)
        with suppress(OSError):  # it has claimed nothing
            os.unlink(_path(program))
        if os.path.isdir(_directory(program)):
            with suppress(OSError), locked_ports(program):  # other programs may remain
                os.rmdir(_directory(program))


def is_denied_its_name(table: Table, number: int) -> bool:
    """Return whether a program's name has another owner by now. It must not keep that one from using a port."""
    access = table.policy.access()
    if access.policy is None or (record := table.program(number)) is None:
        return False
    identity = Identity(record["name"], pack(record["vip"]), app_tags.pairs(record["tags"]), record["uid"])
    return access.policy.owners.refusal(access.party(identity)) is not None


def _claimant(program: TrappedProgram) -> Claimant:
    identity = program.identity
    return Claimant(program.options.exclusive_ports, app_tags.part_of(identity.name, identity.tags) or "")


def _directory(program: TrappedProgram) -> str:
    return f"state/ports/{program.identity.vip.hex()}"


def _path(program: TrappedProgram) -> str:
    claimant = _claimant(program)
    return f"{_directory(program)}/{program.number}.{_EXCLUSIVE if claimant.is_exclusive else _SHARED}.{claimant.part}"


def locked_ports(program: TrappedProgram) -> AbstractContextManager[None]:
    """Keep other workers from taking ports of the program's virtual IP during a `with` block."""
    return _locked(_directory(program))


@contextmanager
def _locked(directory: str) -> Iterator[None]:
    """Create a directory if necessary, and hold its lock during the block."""
    while True:
        try:
            fd = os.open(directory, os.O_RDONLY | os.O_CLOEXEC)
        except FileNotFoundError:
            with suppress(FileExistsError):
                os.makedirs(directory, 0o700)
            continue
        with libc.closing_fd(fd):
            fcntl.flock(fd, fcntl.LOCK_EX)
            if os.fstat(fd).st_nlink:  # otherwise another worker has just removed it
                yield
                return


def _rivals(program: TrappedProgram, port: int) -> Iterator[tuple[int, _Claim]]:
    """Yield the holders and claims that can keep the program from a port. The kernel judges its own namespace."""
    claimant = _claimant(program)
    try:
        names = os.listdir(_directory(program))
    except FileNotFoundError:
        return
    for name in names:
        if name != _UNFINISHED and (claimant.is_exclusive or _EXCLUSIVE in name):
            number, kind, part = name.split(".")
            if int(number) not in program.members and claimant.excludes(Claimant(kind == _EXCLUSIVE, part)):
                yield from ((int(number), claim) for claim in _read(f"{_directory(program)}/{name}", port))


def _read(path: str, port: int | None = None) -> Iterable[_Claim]:
    """Return the latest claim of each socket in a file, for one port or for all."""
    try:
        with open(path, "rb") as file:
            records = [record for record in _RECORD.iter_unpack(file.read()) if port in (None, record[0])]
    except FileNotFoundError:  # its program has just exited
        return ()
    claims = (_Claim(PortBinding(*record[:_BINDING_FIELDS]), *record[_BINDING_FIELDS:]) for record in records)
    return {claim.inode: claim for claim in claims}.values()


def _still_open(claims: Iterable[_Claim]) -> Iterator[_Claim]:
    """Yield the claims whose sockets some process has. Each namespace is searched at most once."""
    searched: dict[int, dict[int, Descriptor]] = {}
    for claim in claims:
        inodes = claim.inode, claim.listener_inode  # in this order, because listen() may replace the first meanwhile
        if any(map(Descriptor(claim.pid, claim.number).has, inodes)):
            yield claim
            continue
        if claim.namespace not in searched:
            searched[claim.namespace] = dict(socket_descriptors.sockets_in(claim.namespace))
        if any(inode in searched[claim.namespace] for inode in inodes):
            yield claim
