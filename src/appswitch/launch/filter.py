"""Builds a program's seccomp filter, which decides which system calls are trapped for the switch and which are refused.

All other calls run natively and pay only for passing the filter. They include read, write, send, recv, close, dup,
fork, poll, epoll_wait, sendfile and splice.
"""

import errno
import os
import socket
from collections.abc import Mapping

from appswitch.launch import filter_32_bits, io_uring_filter, listener_guard, sandbox_filter
from appswitch.linux.arch import AUDIT_ARCH, MACHINE, NUMBERS
from appswitch.linux.bpf.classic import ALLOW, NOTIFY, FilterAssembler
from appswitch.linux.sockets import sockopt

#: The system calls that are always trapped.
TRAPPED = (
    "connect",
    "accept",
    "accept4",
    "getsockname",
    "getpeername",
    "bind",
    "listen",
    "epoll_create",
    "epoll_create1",
)
#: IP options that only datagram sockets use. They are not trapped, so that a DNS query costs no trap.
NATIVE_IP = (sockopt.IP_PKTINFO, sockopt.IP_RECVERR)
NATIVE_IPV6 = (sockopt.IPV6_RECVERR, sockopt.IPV6_RECVPKTINFO)
#: SOL_SOCKET options that are trapped, because they differ between TCP and the Unix socket that may replace it.
GET_SOCKET = (
    sockopt.SO_SNDBUF,
    sockopt.SO_RCVBUF,
    sockopt.SO_PEERCRED,
    sockopt.SO_PEERSEC,
    sockopt.SO_PROTOCOL,
    sockopt.SO_DOMAIN,
    sockopt.SO_INCOMING_CPU,
    sockopt.SO_PEERGROUPS,
    sockopt.SO_ZEROCOPY,
    sockopt.SO_PEERPIDFD,
    sockopt.SO_REUSEPORT,
    sockopt.SO_PASSCRED,
    sockopt.SO_PASSSEC,
    sockopt.SO_PASSPIDFD,
    sockopt.SO_PASSRIGHTS,
    sockopt.SO_PEERNAME,
    sockopt.SO_BINDTOIFINDEX,
    sockopt.SO_BUF_LOCK,
    sockopt.SO_TXREHASH,
    sockopt.SO_INQ,
    sockopt.SO_RIGHTS_NOTRUNC,
    *sockopt.SO_TIMESTAMPS,
    sockopt.SO_ACCEPTCONN,  # a Unix listener cannot stop listening
    sockopt.SO_RCVTIMEO_NEW,
    sockopt.SO_RCVTIMEO,  # the switch sets its own timeout on a listener
    sockopt.SO_REUSEADDR,  # the switch sets it on connections, so that their ports can be bound again
    sockopt.SO_ERROR,  # the switch tries the next instance before the program sees a failure
)
SET_SOCKET = (
    socket.SO_LINGER,
    sockopt.SO_SNDBUF,
    sockopt.SO_RCVBUF,
    sockopt.SO_SNDBUFFORCE,
    sockopt.SO_RCVBUFFORCE,
    sockopt.SO_PASSCRED,
    sockopt.SO_REUSEPORT,
    sockopt.SO_BINDTODEVICE,
    sockopt.SO_BINDTOIFINDEX,
    sockopt.SO_ZEROCOPY,
    sockopt.SO_PASSRIGHTS,
    sockopt.SO_PASSSEC,
    sockopt.SO_PASSPIDFD,
    sockopt.SO_BUF_LOCK,
    sockopt.SO_TXREHASH,
    sockopt.SO_INQ,
    sockopt.SO_RIGHTS_NOTRUNC,
    *sockopt.SO_TIMESTAMPS,
    *sockopt.REUSEPORT_PROGRAMS,
    sockopt.SO_ATTACH_FILTER,  # the switch refuses a filter that it cannot enforce
    sockopt.SO_ATTACH_BPF,
    # These are rarely set. Trapping them lets connect() read them only from sockets on which they were set.
    sockopt.SO_REUSEADDR,
    sockopt.SO_OOBINLINE,
    sockopt.SO_PRIORITY,
    sockopt.SO_RCVLOWAT,
    *sockopt.SO_GENERIC,
)
#: The range of trapped ioctls: those for interfaces (netdevice(7)) and wireless devices (linux/wireless.h), and
#: SIOCGSKNS, which would expose the host's network namespace.
IOCTL_FIRST, IOCTL_LAST = 0x890B, 0x8BFF
MSG_FASTOPEN = 0x20000000
X32_BIT = 0x40000000  # set in the call numbers of the x32 ABI
#: PTRACE_TRACEME, PTRACE_ATTACH and PTRACE_SEIZE.
_PTRACE_ATTACHING = (0, 16, 0x4206)
_AF_ALG, _AF_PACKET = 38, 17
#: The levels and names of IP_HDRINCL and IPV6_HDRINCL. The latter also works at SOL_RAW.
_OWN_HEADERS = ((socket.IPPROTO_IP, 3), (socket.IPPROTO_IPV6, 36), (255, 36))
#: The kernel's limits for the arguments of socket(), and the bits of a socket type that have no meaning.
_AF_MAX, _SOCK_MAX, _IPPROTO_MAX = 46, 11, 263
_INVALID_TYPE_BITS = 0xFFFFFFFF & ~(0xF | socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC)


def build(
    trap: int = NOTIFY,
    exceptions: Mapping[str, int] | None = None,
    *,
    raw_icmp: bool = False,
    own_header_error: int = errno.ENOPROTOOPT,
    debuggers: bool = False,
    sandbox: bool = False,
    io_uring: bool = False,
) -> bytes:
    """Return the filter for this machine's architecture, as an array of struct sock_filter.

    `trap` is the verdict for a trapped call, unless `exceptions` has another one under the call's name. `raw_icmp`
    allows raw ICMP sockets, which some builds of ping need, but not that they write their own IP header. That
    fails with `own_header_error`, by default as on a TCP or UDP socket. `debuggers` adds `add_debugger_trap`, and
    `sandbox` the checks of `sandbox_filter`. `io_uring` allows restricted rings.
    """
    verdicts = {name: (exceptions or {}).get(name, trap) for name in (*TRAPPED, "setsockopt", "getsockopt", "ioctl")}
    asm = FilterAssembler()
    asm.load_arch()
    asm.jump_equal(AUDIT_ARCH, yes="native")
    if trap == NOTIFY:
        filter_32_bits.add(asm, range(IOCTL_FIRST, IOCTL_LAST + 1))
    else:  # a tracer knows only the native call table
        asm.fail(errno.ENOSYS)
    asm.label("native")
    asm.load_nr()
    if MACHINE == "x86_64":
        asm.jump_at_least(X32_BIT, yes="refuse", no=0)
    if debuggers:
        add_debugger_trap(asm)
    for name in TRAPPED:
        if name in NUMBERS:
            asm.jump_equal(NUMBERS[name], yes=f"trap-{verdicts[name]}")
    for name in ("socket", "setsockopt", "getsockopt", "ioctl", "sendto", "sendmsg", "sendmmsg", "setns"):
        asm.jump_equal(NUMBERS[name], yes=name)
    io_uring_filter.add(asm, trap, allows_rings=io_uring)
    listener_guard.add(asm, NUMBERS["seccomp"])
    asm.ret(ALLOW)
    asm.label("refuse")
    asm.fail(errno.ENOSYS)
    for verdict in sorted({verdicts[name] for name in TRAPPED}):
        asm.label(f"trap-{verdict}")
        asm.ret(verdict)
    add_socket(asm, raw_icmp=raw_icmp)
    asm.label("setsockopt")
    if raw_icmp:
        _refuse_own_headers(asm, own_header_error)
    _add_sockopt(asm, "setsockopt", SET_SOCKET, verdicts["setsockopt"])
    asm.label("getsockopt")
    _add_sockopt(asm, "getsockopt", GET_SOCKET, verdicts["getsockopt"])
    add_guards(asm, verdicts["ioctl"])
    return (sandbox_filter.build(trap) if sandbox else b"") + asm.assemble()


def add_debugger_trap(asm: FilterAssembler) -> None:
    """Emit code that traps the requests of ptrace() that attach, so that a signal tracer can detach first.

    The call's number must be loaded. Other calls continue after this code.
    """
    asm.jump_equal(NUMBERS["ptrace"], no="not-ptrace")
    asm.load_arg(0)
    for request in _PTRACE_ATTACHING:
        asm.jump_equal(request, yes="ptrace-trap")
    asm.ret(ALLOW)
    asm.label("ptrace-trap")
    asm.ret(NOTIFY)
    asm.label("not-ptrace")


def add_guards(asm: FilterAssembler, trap: int) -> None:
    """Emit the code that traps interface ioctls, and refuses TCP Fast Open and entering another network namespace.

    It defines the labels `ioctl`, `sendto`, `sendmsg`, `sendmmsg` and `setns`.
    """
    asm.label("ioctl")
    asm.load_arg(1)
    asm.jump_at_least(IOCTL_LAST + 1, yes="ioctl-native")
    asm.jump_at_least(IOCTL_FIRST, yes="ioctl-trap")
    asm.label("ioctl-native")
    asm.ret(ALLOW)
    asm.label("ioctl-trap")
    asm.ret(trap)
    for name, flags_argument in (("sendto", 3), ("sendmsg", 2), ("sendmmsg", 3)):
        asm.label(name)
        asm.load_arg(flags_argument)
        asm.jump_any_bit(MSG_FASTOPEN, yes=0, no=1)
        asm.fail(errno.EOPNOTSUPP)  # as with tcp_fastopen=0, so programs fall back to connect()
        asm.ret(ALLOW)
    asm.label("setns")
    asm.load_arg(1)
    asm.jump_equal(0, yes="setns-denied")  # 0 allows any type of namespace
    asm.jump_any_bit(os.CLONE_NEWNET, yes="setns-denied")
    asm.ret(ALLOW)
    asm.label("setns-denied")
    asm.fail(errno.EPERM)


def add_socket(asm: FilterAssembler, others: int = ALLOW, *, raw_icmp: bool = False) -> None:
    """Emit the label `socket`, which allows only TCP, UDP, Unix, netlink and crypto sockets.

    Raw and packet sockets and host-wide families such as AF_VSOCK fail. `others` is the verdict for the allowed sockets
    other than TCP.
    """
    asm.label("socket")
    # The arguments are family, type and protocol. Invalid ones fail as in the kernel, checked in the same order.
    asm.load_arg(1)
    asm.jump_any_bit(_INVALID_TYPE_BITS, yes="socket-invalid")
    asm.load_arg(0)
    asm.jump_at_least(_AF_MAX, yes="socket-unknown")
    asm.load_arg(1)
    asm.mask(0xF)
    asm.jump_at_least(_SOCK_MAX, yes="socket-invalid")
    asm.load_arg(0)
    asm.jump_equal(socket.AF_INET, yes="inet")
    asm.jump_equal(socket.AF_INET6, yes="inet")
    for family in (socket.AF_UNIX, socket.AF_NETLINK, _AF_ALG):
        asm.jump_equal(family, yes="socket-other")
    asm.jump_equal(_AF_PACKET, yes="socket-denied")
    asm.label("socket-unknown")
    asm.fail(errno.EAFNOSUPPORT)
    asm.label("inet")
    asm.load_arg(2)
    asm.jump_at_least(_IPPROTO_MAX, yes="socket-invalid")
    asm.load_arg(1)
    asm.mask(0xF)
    asm.jump_equal(socket.SOCK_DGRAM, yes="socket-other")
    asm.jump_equal(socket.SOCK_RAW, yes="raw" if raw_icmp else "socket-denied")
    asm.jump_equal(socket.SOCK_STREAM, yes="stream")
    asm.fail(errno.ESOCKTNOSUPPORT)
    if raw_icmp:
        asm.label("raw")
        asm.load_arg(2)
        asm.jump_equal(socket.IPPROTO_ICMP, yes="socket-other")
        asm.jump_equal(socket.IPPROTO_ICMPV6, yes="socket-other", no="socket-denied")
    asm.label("stream")
    asm.load_arg(2)
    asm.jump_equal(0, yes="socket-native")
    asm.jump_equal(socket.IPPROTO_TCP, yes="socket-native")
    asm.fail(errno.EPROTONOSUPPORT)  # MPTCP, SCTP, SMC: programs fall back to TCP
    asm.label("socket-invalid")
    asm.fail(errno.EINVAL)
    asm.label("socket-denied")
    asm.fail(errno.EPERM)
    asm.label("socket-other")
    asm.ret(others)
    asm.label("socket-native")
    asm.ret(ALLOW)


def _refuse_own_headers(asm: FilterAssembler, error: int) -> None:
    """Emit code that refuses IP_HDRINCL and IPV6_HDRINCL, with which a raw socket could forge TCP and UDP."""
    for level, option in _OWN_HEADERS:
        asm.load_arg(1)
        asm.jump_equal(level, no=(other := asm.new_label()))
        asm.load_arg(2)
        asm.jump_equal(option, no=other)
        asm.fail(error)
        asm.label(other)


def _add_sockopt(asm: FilterAssembler, name: str, at_socket_level: tuple[int, ...], trap: int) -> None:
    """Emit code for `name` (getsockopt or setsockopt). It traps TCP options, most IP options and `at_socket_level`."""
    asm.load_arg(1)
    asm.jump_equal(socket.SOL_SOCKET, yes=f"{name}-socket")
    asm.jump_equal(socket.IPPROTO_TCP, yes=f"{name}-trap")
    asm.jump_equal(socket.IPPROTO_IP, yes=f"{name}-ip")
    asm.jump_equal(socket.IPPROTO_IPV6, yes=f"{name}-ipv6")
    asm.ret(ALLOW)
    for level, native_options in (("ip", NATIVE_IP), ("ipv6", NATIVE_IPV6)):
        asm.label(f"{name}-{level}")
        asm.load_arg(2)
        for option in native_options:
            asm.jump_equal(option, yes=f"{name}-native")
        asm.ret(trap)
    asm.label(f"{name}-socket")
    asm.load_arg(2)
    for option in at_socket_level:
        asm.jump_equal(option, yes=f"{name}-trap")
    asm.label(f"{name}-native")
    asm.ret(ALLOW)
    asm.label(f"{name}-trap")
    asm.ret(trap)
