"""Calls with arguments of every kind, right and wrong, on every kind of descriptor: what the kernel says to them.

A scene is a trapped call. The arguments go to the system call as they are: also what the C library would not pass on.
"""

import ctypes
import errno
import mmap
import os
import socket
import struct
from collections.abc import Iterator
from itertools import product
from socket import AF_INET, AF_INET6, SOCK_CLOEXEC, SOCK_NONBLOCK, SOCK_STREAM

from scene import HOST, listening, main, pair, scene

NUMBERS = {
    "x86_64": {"connect": 42, "accept": 43, "bind": 49, "listen": 50, "getsockname": 51, "getpeername": 52,
               "socket": 41, "accept4": 288, "ioctl": 16, "setsockopt": 54, "epoll_create": 213, "epoll_create1": 291},
    "aarch64": {"connect": 203, "accept": 202, "bind": 200, "listen": 201, "getsockname": 204, "getpeername": 205,
                "socket": 198, "accept4": 242, "ioctl": 29, "setsockopt": 208, "epoll_create1": 20},
}[os.uname().machine]  # fmt: skip
UPPER = 0x7ABC << 32
"""Set in the upper half of a register, where the kernel takes an int."""
NOWHERE = 8
_libc = ctypes.CDLL(None, use_errno=True)
_syscall = _libc.syscall
_syscall.restype = ctypes.c_long


def call(name: str, *args: int) -> str:
    """The name of its errno, or "0"; what it opens is closed."""
    value = _syscall(ctypes.c_long(NUMBERS[name]), *(ctypes.c_long(arg) for arg in args))
    if value == -1:
        return errno.errorcode[ctypes.get_errno()]
    if name in ("socket", "accept", "accept4", "epoll_create", "epoll_create1"):
        os.close(value)
    return "0"


def kinds() -> Iterator[tuple[str, int, object]]:
    """Descriptors by what they are; non-blocking, so that nothing waits."""
    client, server = pair()
    bound, datagrams = socket.socket(), socket.socket(AF_INET, socket.SOCK_DGRAM)
    bound.bind((HOST, 0))
    local, other = socket.socketpair()
    named = {
        "fresh": socket.socket(),
        "fresh v6": socket.socket(AF_INET6),
        "bound": bound,
        "listener": listening(),
        "client": client,
        "server": server,
        "datagrams": datagrams,
        "unix": socket.socket(socket.AF_UNIX),
        "unix pair": local,
    }
    for name, sock in named.items():
        sock.setblocking(False)
        yield name, sock.fileno(), (sock, other)
    with open("/dev/null", "rb") as file:
        yield "file", file.fileno(), file
    reader, writer = os.pipe()
    yield "pipe", reader, writer
    os.close(reader)
    os.close(writer)
    yield "closed", reader, None
    yield "none", -1, None


def on_all(name: str, *arguments: list[tuple[str, int]]) -> dict[str, str]:
    """The call with each combination of arguments on fresh descriptors of each kind."""
    found = {}
    for combination in product(*arguments):
        text = ", ".join(what for what, _ in combination)
        for kind, fd, _ in kinds():
            found[f"{kind}: {text}"] = call(name, fd, *(value for _, value in combination))
    return found


def without_files(found: dict[str, str]) -> dict[str, str]:
    """Of what is no socket the kernel tells later than of the arguments."""
    return {key: said for key, said in found.items() if not key.startswith(("file", "pipe"))}


def address(family: int = AF_INET, port: int = 0, host: str = HOST) -> ctypes.Array[ctypes.c_char]:
    raw = struct.pack("=H", family) + struct.pack("!H", port)
    raw += socket.inet_aton(host) if family != AF_INET6 else bytes(4) + socket.inet_pton(AF_INET6, "::1")
    return ctypes.create_string_buffer(raw, 160)


def number(value: int) -> tuple[str, int]:
    return str(value), value


LENGTHS = [*map(number, (-1, 0, 1, 2, 15, 16, 24, 28, 128, 129)), ("16 and more", UPPER | 16)]
V4, V6, UNSPEC, ODD = address(), address(AF_INET6), address(0), address(77)
ADDRESSES = [
    ("v4", ctypes.addressof(V4)),
    ("v6", ctypes.addressof(V6)),
    ("unspec", ctypes.addressof(UNSPEC)),
    ("odd family", ctypes.addressof(ODD)),
    ("null", 0),
    ("nowhere", NOWHERE),
]


@scene
def bind() -> object:
    return on_all("bind", ADDRESSES, LENGTHS)


@scene
def connect() -> object:
    """To port 0, where nobody is; without what docs/reference/differences.md says of listeners."""
    found = without_files(on_all("connect", ADDRESSES, LENGTHS))
    return {key: said for key, said in found.items() if not key.startswith("listener: unspec")}


@scene
def listen() -> object:
    return on_all("listen", [*map(number, (-1, 0, 5)), ("upper half", UPPER)])


def with_room(name: str, *more: list[tuple[str, int]]) -> object:
    """Calls that write an address and its size."""
    room = ctypes.create_string_buffer(160)
    places = [("room", ctypes.addressof(room)), ("null", 0), ("nowhere", NOWHERE)]
    sizes = {size: ctypes.c_int(size) for size in (-1, 0, 3, 16, 128)}
    pointers = [(f"size {size}", ctypes.addressof(place)) for size, place in sizes.items()]

    def again(fd: int, *args: int) -> str:
        for size, place in sizes.items():
            place.value = size
        said = call(name, fd, *args)
        return f"{said} {[place.value for place in sizes.values()]}" if said == "0" else said

    found = {}
    for combination in product(places, [*pointers, ("no size", 0), ("size nowhere", NOWHERE)], *more):
        text = ", ".join(what for what, _ in combination)
        for kind, fd, _ in kinds():
            found[f"{kind}: {text}"] = again(fd, *(value for _, value in combination))
    return found


@scene
def getsockname() -> object:
    return with_room("getsockname")


@scene
def getpeername() -> object:
    return with_room("getpeername")


@scene
def accept() -> object:
    """Nobody has come."""
    return with_room("accept")


@scene
def accept4() -> object:
    flags = [("none", 0), ("both", SOCK_NONBLOCK | SOCK_CLOEXEC), ("odd", 1), ("upper half", UPPER)]
    return without_files(on_all("accept4", [("null", 0)], [("null", 0)], flags))


@scene
def accept_one() -> object:
    """Somebody has come, and stays for the next call if this one goes wrong before that."""
    found = {}
    room = ctypes.create_string_buffer(160)
    for what, place in (("room", ctypes.addressof(room)), ("null", 0), ("nowhere", NOWHERE)):
        for size in (-1, 0, 3, 16, 128, None):
            length = ctypes.c_int(size or 0)
            server = listening()
            server.setblocking(False)
            client = socket.create_connection(server.getsockname())
            pointer = 0 if size is None else ctypes.addressof(length)
            found[f"{what}, {size}"] = call("accept", server.fileno(), place, pointer)
            found[f"{what}, {size}, then"] = call("accept", server.fileno(), 0, 0)
            client.close()
    return found


@scene
def setsockopt() -> object:
    """Lengths beyond the value, which ends where memory does."""
    page = mmap.PAGESIZE
    memory = mmap.mmap(-1, 2 * page)
    start = ctypes.addressof(ctypes.c_char.from_buffer(memory))
    memory[:page] = struct.pack("i", 1) * (page // 4)
    assert _libc.mprotect(ctypes.c_void_p(start + page), ctypes.c_size_t(page), 0) == 0
    options = [
        (socket.SOL_SOCKET, socket.SO_OOBINLINE),
        (socket.SOL_SOCKET, socket.SO_SNDBUF),
        (socket.IPPROTO_TCP, socket.TCP_NODELAY),
        (socket.IPPROTO_TCP, socket.TCP_KEEPCNT),
        (socket.IPPROTO_IP, socket.IP_TTL),
    ]
    found = {}
    for (level, name), left, length in product(options, (0, 3, 4), (4, 100, 2000)):
        for kind, fd, _ in kinds():
            said = call("setsockopt", fd, level, name, start + page - left, length)
            if kind != "datagrams":  # which tell first that they do not know options of TCP
                found[f"{kind}: {level}/{name}, {left} bytes there of {length}"] = said
    return found


@scene
def interfaces() -> object:
    """ioctl() of netdevice(7), which only asks."""
    request = ctypes.create_string_buffer(struct.pack("16s24x", b"lo"))
    places = [("lo", ctypes.addressof(request)), ("null", 0), ("nowhere", NOWHERE)]
    queries = [(hex(name), value) for name in (0x8912, 0x8913, 0x891D, 0x8921, 0x8933, 0x8942) for value in (name,)]
    return on_all("ioctl", [*queries, ("0x8913 and more", UPPER | 0x8913)], places)


@scene
def rare_questions_of_interfaces() -> object:
    """Those that only ask, and that no driver of these interfaces answers."""
    request = ctypes.create_string_buffer(struct.pack("16s24x", b"lo"), 128)
    found = {}
    with socket.socket(AF_INET, socket.SOCK_DGRAM) as sock:
        for name in (0x890D, 0x8929, 0x8934, 0x8935, 0x8938, 0x8941, 0x8950, 0x8993, 0x89D0, 0x89F0, 0x8B01):
            found[hex(name)] = call("ioctl", sock.fileno(), name, ctypes.addressof(request))
    return found


@scene
def size_of_all_interfaces() -> object:
    """SIOCGIFCONF; without a buffer its length is not looked at."""
    found: dict[str, object] = {}
    room = ctypes.create_string_buffer(400)
    with socket.socket(AF_INET, socket.SOCK_DGRAM) as sock:
        for length, place in product((-1409189488, -1, 0, 39, 40), (0, ctypes.addressof(room))):
            request = ctypes.create_string_buffer(struct.pack("=i4xQ", length, place), 16)
            said = call("ioctl", sock.fileno(), 0x8912, ctypes.addressof(request))
            told = struct.unpack("=i4xQ", request.raw)[0]
            found[f"{length}, {bool(place)}"] = said, told > 0 if not place else told
    return found


@scene
def sockets() -> object:
    """Which can be made: TCP, UDP and Unix; what is wrong in itself gives the same error."""
    families = [number(family) for family in (0, 1, AF_INET, AF_INET6, 45, 46, 99, -1)]
    types = [number(kind) for kind in (0, SOCK_STREAM, 2, 5, 7, 11, -1, SOCK_STREAM | 0x10, SOCK_STREAM | SOCK_CLOEXEC)]
    protocols = [number(protocol) for protocol in (0, 6, 17, 255, 256, -1)]
    found = {}
    for combination in product(families, types, protocols):
        found[", ".join(what for what, _ in combination)] = call("socket", *(value for _, value in combination))
    return found


@scene
def epolls() -> object:
    found = {f"create1 {what}": call("epoll_create1", value) for what, value in map(number, (0, 1, -1, SOCK_CLOEXEC))}
    if "epoll_create" in NUMBERS:
        found |= {f"create {size}": call("epoll_create", size) for size in (-1, 0, 1)}
    return found


if __name__ == "__main__":
    main()
