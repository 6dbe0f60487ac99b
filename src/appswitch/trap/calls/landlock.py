"""Applies a program's own Landlock rules for ports, which the kernel cannot where the worker binds or connects.

When a thread applies a ruleset, the worker tries that on a thread of its own, to learn which ports it allows. The
kernel does not tell which processes inherit the rules. So the worker marks the process in RLIMIT_LOCKS, which has no
other effect, passes through fork() and execve(), and cannot be changed under the filter (`launch/landlock_filter.py`).

A worker remembers only the program's last 256 rules, and forgets them when it restarts. The port of a forgotten rule is
denied, although the program's ruleset allows it. A program can have 64 different sets of allowed ports. A process that
restricts itself to yet another set cannot bind any port, nor connect with TCP.
"""

import errno
import json
import os
import struct
from functools import partial
from socket import IPPROTO_TCP, IPPROTO_UDP, SOL_SOCKET

from appswitch.launch.landlock_filter import RLIMIT_LOCKS
from appswitch.linux import libc
from appswitch.linux.arch import NR
from appswitch.linux.isolation import landlock, landlock_probe
from appswitch.linux.process import credentials, procfs
from appswitch.linux.sockets import sockaddr
from appswitch.linux.sockets.sockopt import SO_PROTOCOL
from appswitch.linux.syscalls.seccomp import Call
from appswitch.model.serving.landlock_domains import FIRST_MARK, MAX_DOMAINS, Domain, domain_of
from appswitch.trap.program import Borrowed, Failure, TrappedProgram, as_int
from appswitch.trap.worker import Worker

#: The start of struct landlock_ruleset_attr: the handled rights to files, and to the network.
_HANDLED_RIGHTS = struct.Struct("=QQ")
#: struct landlock_net_port_attr: the allowed rights, and the port.
_PORT_RULE = struct.Struct("=QQ")
#: The number of ports that are remembered from a program's latest rules. A ruleset's earlier ones are denied.
_MAX_PORTS = 256
_LAST_PORT = 65535
_CAP_SYS_ADMIN = 21
_BIND_RIGHTS = {IPPROTO_TCP: landlock.ACCESS_NET_BIND_TCP, IPPROTO_UDP: landlock.ACCESS_NET_BIND_UDP}


def create_ruleset(worker: Worker, program: TrappedProgram, call: Call) -> None:
    """Refuse network rights that are newer than this code, because the worker's calls would bypass them."""
    if call.a0 and call.a1 >= _HANDLED_RIGHTS.size:
        _, rights = _HANDLED_RIGHTS.unpack(program.read(call, call.a0, _HANDLED_RIGHTS.size))
        if landlock_probe.has_unknown_rights(rights):
            worker.notices.send_once(
                program,
                "this program's own Landlock rules are refused, because they use a network right that AppSwitch does "
                "not know, and could not enforce: upgrade AppSwitch",
            )
            raise Failure(errno.EINVAL)
    program.proceed(call)


def add_rule(worker: Worker, program: TrappedProgram, call: Call) -> None:
    """Remember the port of a rule, because the kernel cannot list those of a ruleset."""
    rights, port = _PORT_RULE.unpack(program.read(call, call.a2, _PORT_RULE.size))
    if rights & landlock_probe.KNOWN_RIGHTS and port <= _LAST_PORT:
        ports = program.landlock_ports
        ports.pop(port, None)
        ports[port] = None
        if len(ports) > _MAX_PORTS:
            del ports[next(iter(ports))]
    program.proceed(call)


def restrict_self(worker: Worker, program: TrappedProgram, call: Call) -> None:
    """Mark the caller's process if the ruleset restricts ports, and let the kernel apply it. Raises Failure."""
    try:
        if (domain := _domain_of_ruleset(program, call)) is not None:
            _mark(worker, program, call, domain.within(_domain_of_thread(program, call.tid)))
    except FileNotFoundError, ProcessLookupError:  # the call was interrupted
        raise
    except OSError as error:
        worker.notices.send_once(
            program,
            f"this program's own Landlock rules for TCP and UDP are refused, because the switch cannot enforce them "
            f"({error.strerror}): start it with `ulimit -x unlimited`, and give root's switch CAP_SYS_RESOURCE",
        )
        raise Failure(errno.EPERM) from None
    program.proceed(call)


def check_connect(program: TrappedProgram, call: Call, port: int) -> None:
    """Raise Failure(EACCES) if the caller has forbidden itself TCP connects to this port."""
    if program.landlock_domains:
        _check(program, call, landlock.ACCESS_NET_CONNECT_TCP, port)


def check_udp_connect(program: TrappedProgram, call: Call, sock: Borrowed, raw: bytes) -> None:
    """Raise Failure(EACCES) if the caller may not connect to the sockaddr `raw`, or make the bind that this implies."""
    if program.landlock_domains and len(raw) >= sockaddr.IN_SIZE:
        _check(program, call, landlock.ACCESS_NET_CONNECT_SEND_UDP, int.from_bytes(raw[2:4], "big"))
        if not sock.getsockname()[1]:
            _check(program, call, landlock.ACCESS_NET_BIND_UDP, 0)


def check_bind(program: TrappedProgram, call: Call, sock: Borrowed, raw: bytes) -> None:
    """Raise Failure(EACCES) if the caller has forbidden itself to bind such a socket to the sockaddr `raw`."""
    if not program.landlock_domains or len(raw) < sockaddr.IN_SIZE:
        return
    if right := _BIND_RIGHTS.get(sock.getsockopt(SOL_SOCKET, SO_PROTOCOL)):
        _check(program, call, right, int.from_bytes(raw[2:4], "big"))


def _check(program: TrappedProgram, call: Call, right: int, port: int) -> None:
    if (domain := _domain_of_thread(program, call.tid)) is None or domain.allows(right, port):
        return
    if not domain.spares_other_threads or _has_no_new_privs(procfs.status(call.tid)):
        raise Failure(errno.EACCES)


def recover(program: TrappedProgram, stored: dict[str, list[int]]) -> None:
    """Restore the domains that the previous worker has stored."""
    for fd in stored.pop(_key_of(program), ()):
        with libc.closing_fd(fd):
            saved = json.loads(os.pread(fd, os.fstat(fd).st_size, 0))
        program.landlock_domains = [Domain(_decode_ports(ports), spares) for ports, spares in saved]


def _decode_ports(saved: dict[str, list[int]]) -> dict[int, frozenset[int]]:
    return {int(right): frozenset(ports) for right, ports in saved.items()}


def _domain_of_ruleset(program: TrappedProgram, call: Call) -> Domain | None:
    """Return what the call's ruleset allows, or None if it leaves ports alone or the kernel will refuse it."""
    status = procfs.status(call.tid)
    has_no_new_privs = _has_no_new_privs(status) or landlock.sets_no_new_privs(call.a1)
    if as_int(call.a0) < 0 or not (has_no_new_privs or int(status["CapEff"], 16) >> _CAP_SYS_ADMIN & 1):
        return None
    # No rule is expected for these two, so they tell whether the ruleset restricts a right at all.
    samples = {0, next(port for port in range(_LAST_PORT, 0, -1) if port not in program.landlock_ports)}
    listener = next(iter(program.acceptors.values()))
    with libc.closing_fd(program.copy(call, as_int(call.a0))) as ruleset:
        allowed = landlock_probe.allowed_ports(ruleset, {*samples, *program.landlock_ports}, listener)
    restricted = {right: ports for right, ports in allowed.items() if not samples <= ports}
    return Domain(restricted, has_no_new_privs) if restricted else None


def _has_no_new_privs(status: dict[str, str]) -> bool:
    return status["NoNewPrivs"] == "1"


def _domain_of_thread(program: TrappedProgram, tid: int) -> Domain | None:
    limit, _ = procfs.file_lock_limits(tid)
    return domain_of(limit, program.landlock_domains)


def _mark(worker: Worker, program: TrappedProgram, call: Call, domain: Domain) -> None:
    """Put the caller's process into a domain. Raises OSError."""
    domains = program.landlock_domains
    if domain not in domains and len(domains) < MAX_DOMAINS:
        domains.append(domain)
        _store(worker, program)
    index = domains.index(domain) if domain in domains else MAX_DOMAINS
    _, hard_limit = procfs.file_lock_limits(call.tid)
    if 0 <= hard_limit < FIRST_MARK + index:
        raise OSError(errno.EINVAL, "its hard limit of file locks is too low")
    limits = struct.pack("=qq", FIRST_MARK + index, hard_limit)
    set_limit = partial(libc.syscall, NR.prlimit64, call.tid, RLIMIT_LOCKS, limits, None)
    try:
        set_limit()
    except PermissionError:  # root lacks CAP_SYS_RESOURCE, but a user has it in their own user namespace
        credentials.call_as(credentials.of_thread(call.tid), set_limit)


def _store(worker: Worker, program: TrappedProgram) -> None:
    """Give the supervisor a program's domains, for the next worker."""
    saved = [
        [{right: sorted(ports) for right, ports in domain.ports.items()}, domain.spares_other_threads]
        for domain in program.landlock_domains
    ]
    with libc.closing_fd(os.memfd_create("appswitch-landlock")) as fd:
        os.write(fd, json.dumps(saved).encode())
        worker.supervisor.store(_key_of(program), program.number, [fd])


def _key_of(program: TrappedProgram) -> str:
    return f"landlock-{program.number}"
