"""Reads processes' descriptors, threads, system calls and status from /proc (proc(5))."""

import errno
import os
import signal
import socket
import sys
from contextlib import suppress
from itertools import takewhile
from typing import NamedTuple

from appswitch.linux.sockets.sockopt import TCP_LISTEN

#: The numbers of fields in proc_pid_stat(5).
STAT_PARENT = 4
STAT_FLAGS = 9
STAT_CPU_TIMES = (14, 15, 16, 17)
STAT_THREADS = 20
STAT_START_TIME = 22
STAT_CODE_START = 26
STAT_STACK_START = 28
STAT_SIGIGNORE = 33
STAT_SIGCATCH = 34
STAT_ARG_START = 48
STAT_ARG_END = 49
STAT_EXIT_CODE = 52
#: What the kernel appends to a link in /proc whose file was removed.
DELETED = " (deleted)"
#: The bit of STAT_FLAGS for a process that has not called execve(2) since its fork.
PF_FORKNOEXEC = 0x40
_PF_EXITING = 0x4
_NO_LOGIN = 0xFFFFFFFF
_MAX_MAP_SIZE = 256 << 10
#: The start of /proc/PID/status, up to its tracer, is shorter than this.
_STATUS_HEAD_SIZE = 512
#: The kernel's own threads have the longest names.
_MAX_NAME_SIZE = 64
_IGNORED_BY_DEFAULT = sum(1 << each - 1 for each in (signal.SIGCHLD, signal.SIGCONT, signal.SIGURG, signal.SIGWINCH))


def read_text(path: str) -> str:
    """Return the content of a file, or "" if it cannot be read."""
    try:
        with open(path, "rb", buffering=0) as file:  # text mode would double the time of a scan of all processes
            return file.read().decode(errors="replace")
    except OSError:
        return ""


def stat_numbers(process: int | str, *numbers: int) -> list[int]:
    """Return these numeric fields of /proc/PID/stat. Raises OSError if the process has exited."""
    with open(f"/proc/{process}/stat", "rb", buffering=0) as file:
        fields = file.read().rpartition(b")")[2].split()  # field 2, the command name, may contain anything
    return [int(fields[number - 3]) for number in numbers]  # `fields` starts at field 3


def is_exiting(pid: int) -> bool:
    """Return whether a process has exited, or its main thread has begun to."""
    try:
        return bool(stat_numbers(pid, STAT_FLAGS)[0] & _PF_EXITING)
    except FileNotFoundError, ProcessLookupError:
        return True


def is_zombie_or_gone(pid: int) -> bool:
    """Return whether a process has finished exiting, which is when its parent gets SIGCHLD."""
    state = read_text(f"/proc/{pid}/stat").rpartition(") ")[2][:1]
    return state in ("Z", "X", "")


class Dispositions(NamedTuple):
    """Bit masks of signals, in which bit 0 is signal 1. Real-time signals are not included."""

    ignored: int
    handled: int

    def are_default(self, number: int) -> bool:
        return not (self.ignored | self.handled) >> number - 1 & 1


def dispositions(tid: int) -> Dispositions:
    """Return the signal dispositions of a thread's process. Raises OSError if it has exited."""
    return Dispositions(*stat_numbers(tid, STAT_SIGIGNORE, STAT_SIGCATCH))  # twice as fast as reading "status"


class SignalMasks(NamedTuple):
    """Bit masks of a thread's signals, including the real-time ones. Bit 0 is signal 1."""

    #: The signals that are pending for the thread or its process, and that it does not block.
    deliverable: int
    #: The signals whose delivery has no effect, by SIG_IGN or by default.
    ignored: int
    #: The signals that are pending, and that the thread blocks.
    blocked_pending: int


def signal_masks(tid: int) -> SignalMasks:
    """Return the state of a thread's signals. The masks are empty if it cannot be inspected."""
    if not (status := read_text(f"/proc/{tid}/status")):
        return SignalMasks(0, 0, 0)
    own, shared, blocked, ignored, handled = (
        int(status.partition(f"\n{name}:\t")[2].partition("\n")[0], 16)
        for name in ("SigPnd", "ShdPnd", "SigBlk", "SigIgn", "SigCgt")
    )
    pending = own | shared
    return SignalMasks(pending & ~blocked, ignored | _IGNORED_BY_DEFAULT & ~handled, pending & blocked)


def is_runnable(tid: int) -> bool:
    """Return whether a thread is running, or is waiting for a processor."""
    return "\nState:\tR" in read_text(f"/proc/{tid}/status")


def is_undisturbed(tid: int) -> bool:
    """Return whether a thread sleeps so that a signal would wake it."""
    return "\nState:\tS" in read_text(f"/proc/{tid}/status")


def tracer_of(tid: int) -> int:
    """Return the process that traces a thread, or 0 if it has none or has exited."""
    with suppress(OSError), open(f"/proc/{tid}/status", "rb", buffering=0) as file:
        return int(file.read(_STATUS_HEAD_SIZE).partition(b"\nTracerPid:\t")[2].partition(b"\n")[0] or 0)
    return 0


def is_stopped_by_tracer(tid: int) -> bool:
    return "\nState:\tt" in read_text(f"/proc/{tid}/status")


class RunTimes(NamedTuple):
    """The nanoseconds for which a thread has run and has been queued for a processor, and how often it got one."""

    running: int
    queued: int
    runs: int


def run_times(tid: int) -> RunTimes | None:
    """Return a thread's scheduler statistics, or None if it has exited or the kernel keeps none."""
    fields = read_text(f"/proc/{tid}/schedstat").split()
    return RunTimes(*map(int, fields[:3])) if fields else None


def is_in_group(pid: int, word: str) -> bool:
    """Return whether the path of any of a process's control groups contains a word, such as a container's ID."""
    return word in read_text(f"/proc/{pid}/cgroup")


def tcp_listeners(pid: int) -> list[tuple[bytes, int]]:
    """Return the address, of 4 or 16 bytes, and the port of each TCP listener in a process's network namespace."""
    listeners = []
    for line in (line for name in ("tcp", "tcp6") for line in read_text(f"/proc/{pid}/net/{name}").splitlines()[1:]):
        _, local, _, state, *_ = line.split()
        address, _, port = local.partition(":")
        if int(state, 16) == TCP_LISTEN:  # the address is printed as words in the machine's byte order
            words = (int(address[start : start + 8], 16) for start in range(0, len(address), 8))
            listeners.append((b"".join(word.to_bytes(4, sys.byteorder) for word in words), int(port, 16)))
    return listeners


def command(pid: int) -> list[str]:
    """Return a process's command line, which the process can falsify, or [] if it has exited."""
    with suppress(OSError), open(f"/proc/{pid}/cmdline", "rb") as file:
        return file.read(4096).rstrip(b"\0").decode(errors="backslashreplace").split("\0")
    return []


def mapped_files(pid: int) -> str:
    """Return the start of a process's memory map, which names its executable and libraries, or "" if it has exited."""
    with suppress(OSError), open(f"/proc/{pid}/maps", "rb") as file:
        return file.read(_MAX_MAP_SIZE).decode(errors="replace")
    return ""


def process_name(pid: int) -> str:
    """Return a process's name, which the process can change, or "" if it has exited."""
    try:  # scans ask this of every process, and a file object would double their time
        fd = os.open(f"/proc/{pid}/comm", os.O_RDONLY)
    except OSError:
        return ""
    try:
        return os.read(fd, _MAX_NAME_SIZE).decode(errors="replace").strip()
    except OSError:
        return ""
    finally:
        os.close(fd)


def arguments(pid: int) -> list[str]:
    """Return a process's whole command line, in a form that can be executed again. Raises OSError."""
    return _strings(pid, "cmdline")


def environment(process: int | str) -> list[str]:
    """Return the NAME=VALUE entries with which a process was started. Raises OSError."""
    return _strings(process, "environ")


def _strings(process: int | str, file_name: str) -> list[str]:
    with open(f"/proc/{process}/{file_name}", "rb") as file:
        return os.fsdecode(file.read()).split("\0")[:-1]


def login_uid(pid: int) -> int | None:
    """Return the user who logged in to a process's session, or None if there is none or it cannot be inspected."""
    text = read_text(f"/proc/{pid}/loginuid")
    return int(text) if text.isdigit() and int(text) != _NO_LOGIN else None


def user_mapped_to_root(pid: int) -> int | None:
    """Return the user who is root in a process's user namespace, if there is one."""
    ranges = map(str.split, read_text(f"/proc/{pid}/uid_map").splitlines())
    return next((int(outside) for inside, outside, _ in ranges if inside == "0"), None)


def status(thread: int | str) -> dict[str, str]:
    """Return the fields of /proc/TID/status. Raises OSError if the thread has exited."""
    with open(f"/proc/{thread}/status", "rb") as file:
        lines = (line.decode(errors="replace").partition(":") for line in file)
        return {key: value.strip() for key, _, value in lines}


def file_lock_limits(thread: int) -> tuple[int, int]:
    return limits(thread, b"Max file locks")


def limits(thread: int, title: bytes) -> tuple[int, int]:
    """Return the soft and hard limit with this title, or -1 for none. Unlike prlimit(2), this needs no privilege."""
    with open(f"/proc/{thread}/limits", "rb") as file:
        words = file.read().partition(title)[2].split()
    if not words:
        raise ProcessLookupError(errno.ESRCH, os.strerror(errno.ESRCH))
    soft, hard = (-1 if word == b"unlimited" else int(word) for word in words[:2])
    return soft, hard


def has_seccomp_filter(process: int | str) -> bool:
    """Return whether a process runs under a seccomp filter. It does not if it has exited."""
    return "\nSeccomp:\t2" in read_text(f"/proc/{process}/status")


def parent(tid: int) -> int | None:
    """Return the parent of a thread's process, or None if the thread has exited."""
    try:
        return stat_numbers(tid, STAT_PARENT)[0]
    except OSError, IndexError:
        return None


def children(tid: int) -> list[int]:
    """Return the children that this thread has made, or [] if it has exited."""
    return [int(pid) for pid in read_text(f"/proc/{tid}/task/{tid}/children").split()]


def descriptors(process: int | str) -> list[int]:
    """Return a process's descriptor numbers. Those of "self" include one that is closed by now. Raises OSError."""
    return [int(number) for number in os.listdir(f"/proc/{process}/fd")]


def open_fdinfo(tid: int, number: int) -> int:
    """Open the fdinfo file of a thread's descriptor. Each read describes the file that has this number at that time."""
    return os.open(f"/proc/{tid}/fdinfo/{number}", os.O_RDONLY | os.O_CLOEXEC)


def description(fdinfo: int) -> bytes:
    """Read an open fdinfo file. `open_flags` and `inode` parse the result."""
    return os.pread(fdinfo, 256, 0)


def open_flags(description: bytes) -> int:
    """Return the flags in an fdinfo text, which include O_NONBLOCK and O_CLOEXEC."""
    start = description.index(b"flags:") + 6
    return int(description[start : description.index(b"\n", start)], 8)


def inode(description: bytes) -> int:
    start = description.index(b"ino:") + 4
    return int(description[start : description.index(b"\n", start)])


def system_call(tid: int) -> int:
    """Return the number of the system call that a thread is in, or -1 if it is in none or cannot be inspected."""
    with suppress(OSError), open(f"/proc/{tid}/syscall", "rb") as file:
        if (field := file.read().split()[0]).isdigit():
            return int(field)
    return -1


class BlockedSyscall(NamedTuple):
    """The system call in which a thread is blocked. `waits` is its count of voluntary context switches."""

    call: int
    arguments: tuple[int, ...]
    waits: int


def blocked_syscall(tid: int) -> BlockedSyscall | None:
    """Return the call in which a thread is blocked, or None if it is running or cannot be inspected.

    Two results are equal if the thread has not run between them.
    """
    try:
        with open(f"/proc/{tid}/syscall", "rb") as file:
            fields = file.read().split()
        with open(f"/proc/{tid}/status", "rb") as file:
            status = file.read()
    except OSError:
        return None
    if len(fields) < 7 or not fields[0].isdigit():
        return None
    waits = status.partition(b"\nvoluntary_ctxt_switches:")[2].split()[0]
    return BlockedSyscall(int(fields[0]), tuple(int(field, 16) for field in fields[1:7]), int(waits))


def sockets(tid: int) -> dict[int, int]:
    """Return the inode of each socket of a thread, by descriptor number. Raises OSError."""
    try:
        names = os.listdir(f"/proc/{tid}/fd")
    except PermissionError:
        return _sockets_by_fdinfo(tid)
    inodes = {}
    for name in names:
        with suppress(FileNotFoundError):
            if (link := os.readlink(f"/proc/{tid}/fd/{name}")).startswith("socket:["):
                inodes[int(name)] = int(link[8:-1])
    return inodes


def _sockets_by_fdinfo(tid: int) -> dict[int, int]:
    """Like `sockets`, for a process that is not dumpable. The owner of its user namespace may still read its fdinfo."""
    with socket.socket(socket.AF_UNIX) as ours:
        lines = read_text(f"/proc/self/fdinfo/{ours.fileno()}").splitlines(keepends=True)
    mount = "".join(line for line in lines if line.startswith("mnt_id:"))  # all sockets are in one file system
    texts = {int(name): read_text(f"/proc/{tid}/fdinfo/{name}") for name in os.listdir(f"/proc/{tid}/fdinfo")}
    return {number: inode(text.encode()) for number, text in texts.items() if mount and mount in text}


def links(tid: int) -> dict[int, str]:
    """Return what each of a thread's descriptors refers to, such as "socket:[1234]". Omit those that cannot be read."""
    targets = {}
    try:
        names = os.listdir(f"/proc/{tid}/fd")
    except PermissionError:  # the process is not dumpable, so only its sockets can be identified
        with suppress(OSError):
            return {number: f"socket:[{found}]" for number, found in _sockets_by_fdinfo(tid).items()}
        return {}
    except OSError:
        return {}
    for name in names:
        try:
            targets[int(name)] = os.readlink(f"/proc/{tid}/fd/{name}")
        except OSError:
            continue
    return targets


def low_descriptors(tid: int, end: int) -> set[int]:
    """Return a thread's descriptor numbers below `end`, without listing all others. Raises OSError."""
    with os.scandir(f"/proc/{tid}/fd") as entries:  # in ascending order
        return set(takewhile(lambda number: number < end, (int(entry.name) for entry in entries)))


def descriptor_count(tid: int) -> int:
    """Return the number of a thread's open descriptors without listing them. It is 0 before Linux 6.2."""
    try:
        return os.stat(f"/proc/{tid}/fd").st_size
    except OSError:
        return 0


def descriptors_of_kind(tid: int, link: str) -> list[int]:
    """Return a thread's descriptors whose link in /proc is exactly `link`."""
    return [number for number, target in links(tid).items() if target == link]


def all_descriptors_of_kind(pid: int, link: str) -> list[int]:
    """Like `descriptors_of_kind`, but raise OSError if any descriptor cannot be examined."""
    numbers = []
    for name in os.listdir(f"/proc/{pid}/fd"):
        with suppress(FileNotFoundError):  # it was closed meanwhile
            if os.readlink(f"/proc/{pid}/fd/{name}") == link:
                numbers.append(int(name))
    return numbers


def descriptors_below(process: int | str, directory: str) -> list[int]:
    """Return the numbers of a process's descriptors for files in this directory."""
    numbers = []
    for name in os.listdir(f"/proc/{process}/fd"):
        with suppress(OSError):  # the descriptor that listdir itself used is closed by now
            if os.path.dirname(os.readlink(f"/proc/{process}/fd/{name}")) == directory:
                numbers.append(int(name))
    return numbers


def open_files_limit(pid: int) -> int:
    """Return the process's soft RLIMIT_NOFILE, or 0 if it has exited. Unlike prlimit(2), this needs no capability."""
    lines = read_text(f"/proc/{pid}/limits").splitlines()
    return next((int(line.split()[3]) for line in lines if line.startswith("Max open files")), 0)


def processes() -> list[int]:
    return [int(name) for name in os.listdir("/proc") if name.isdigit()]


def thread_count(pid: int) -> int:
    """Return the number of a process's threads without listing them, or 0 if it has exited."""
    try:
        return os.stat(f"/proc/{pid}/task").st_nlink - 2
    except OSError:
        return 0


def threads(pid: int) -> list[int]:
    """Return the thread IDs of a process, or [] if it has exited."""
    try:
        return [int(name) for name in os.listdir(f"/proc/{pid}/task")]
    except OSError:
        return []


def has_ipv6_address(tid: int, address: bytes, interface: int) -> bool:
    """Return whether the thread's network namespace has this address on the interface with this index."""
    rows = (line.split() for line in read_text(f"/proc/{tid}/net/if_inet6").splitlines())
    return any(row[0] == address.hex() and int(row[1], 16) == interface for row in rows)


def has_device(process: int | str, device: str) -> bool:
    """Return whether the process's network namespace has a device whose name ends like this."""
    return f"{device}:" in read_text(f"/proc/{process}/net/dev")


def boot_id() -> str:
    """Return the random ID that the kernel chose when the machine booted, or "" if it cannot be read."""
    return read_text("/proc/sys/kernel/random/boot_id").strip()


def network_namespace(pid: int) -> int:
    """Return the inode of a process's network namespace, or 0 if it has exited or cannot be inspected."""
    try:
        return os.stat(f"/proc/{pid}/ns/net").st_ino
    except OSError:
        return 0
