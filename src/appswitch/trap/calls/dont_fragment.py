"""Tells the relay which UDP sockets forbid fragments, as those of QUIC do to measure their path's MTU.

Their packets do not show it: ordinary sockets set IPv4's Don't Fragment flag too, and IPv6 has no such flag.
"""

import sys
from contextlib import suppress
from socket import IPPROTO_IP, IPPROTO_IPV6, IPPROTO_UDP, SO_REUSEADDR, SO_REUSEPORT, SOL_SOCKET

from appswitch.linux.sockets import sockopt
from appswitch.linux.syscalls.seccomp import Call
from appswitch.trap.program import TrappedProgram, as_int, cookie_of
from appswitch.trap.worker import Worker

OPTIONS = {
    (IPPROTO_IP, sockopt.IP_MTU_DISCOVER),
    (IPPROTO_IPV6, sockopt.IPV6_MTU_DISCOVER),
    (IPPROTO_IPV6, sockopt.IPV6_DONTFRAG),
}
_INT_SIZE = 4


def _forbids_fragments(name: int, value: int) -> bool:
    return bool(value) if name == sockopt.IPV6_DONTFRAG else value in (sockopt.PMTUDISC_DO, sockopt.PMTUDISC_PROBE)


def report(worker: Worker, program: TrappedProgram, call: Call) -> None:
    """Report what a setsockopt(2) of one of `OPTIONS` is about to change. Errors are left to the call itself."""
    level, name, length = as_int(call.a1), as_int(call.a2), as_int(call.a4)
    with suppress(OSError), program.socket_of(call) as sock:
        if length < 0 or sock.getsockopt(SOL_SOCKET, sockopt.SO_PROTOCOL) != IPPROTO_UDP:
            return
        value = int.from_bytes(program.read(call, call.a3, _INT_SIZE), sys.byteorder) if length >= _INT_SIZE else 0
        # The relay cannot tell which of the sockets that share a port has sent a datagram.
        may_share_port = sock.getsockopt(SOL_SOCKET, SO_REUSEPORT) or sock.getsockopt(SOL_SOCKET, SO_REUSEADDR)
        is_set = _forbids_fragments(name, value) and not may_share_port
        if is_set or _forbids_fragments(name, sock.getsockopt(level, name)):
            worker.relay.dont_fragment(program.number, cookie_of(sock), name, is_set)
