"""Applies a program's own Landlock rules for TCP connects, which the kernel cannot: it sees only the worker connect.

When a thread applies a ruleset, the worker tries that on a thread of its own, to learn which ports it allows. The
kernel does not tell which processes inherit the rules. So the worker marks the process in RLIMIT_LOCKS, which has no
other effect, passes through fork() and execve(), and cannot be changed under the filter (`launch/landlock_filter.py`).
"""

from __future__ import annotations

import errno
import json
import os
import struct
from functools import partial

from appswitch.launch.landlock_filter import RLIMIT_LOCKS
from appswitch.linux import libc
from appswitch.linux.arch import NR
from appswitch.linux.isolation import landlock
from appswitch.linux.process import credentials, procfs
from appswitch.linux.syscalls.seccomp import Call
from appswitch.model.serving.landlock_domains import FIRST_MARK, MAX_DOMAINS, Domain, domain_of
from appswitch.trap import notices
from appswitch.trap.program import Failure, TrappedProgram, as_int
from appswitch.trap.worker import Worker

#: struct landlock_net_port_attr: the allowed rights, and the port.
_PORT_RULE = struct.Struct("=QQ")
#: The number of ports that are remembered from a program's latest rules. A ruleset's earlier ones are denied.
_MAX_PORTS = 256
_LAST_PORT = 65535
_CAP_SYS_ADMIN = 21


def add_rule(worker: Worker, program: TrappedProgram, call: Call) -> None:
    """Remember the port of a rule, because the kernel cannot list those of a ruleset."""
    rights, port = _PORT_RULE.unpack(program.read(call, call.a2, _PORT_RULE.size))
    if rights & landlock.ACCESS_NET_CONNECT_TCP and port <= _LAST_PORT:
        ports = program.landlock_ports
        ports.pop(port, None)
        ports[port] = None
        if len(ports) > _MAX_PORTS:
            del ports[next(iter(ports))]
    program.proceed(call)


def restrict_self(worker: Worker, program: TrappedProgram, call: Call) -> None:
    """Mark the caller's process if the ruleset restricts connects, and let the kernel apply it."""
    try:
        if (domain := _domain_of_ruleset(program, call)) is not None:
            _mark(worker, program, call, domain.within(_domain_of_thread(program, call.tid)))
    except (FileNotFoundError, ProcessLookupError):  # the call was interrupted
        raise
    except OSError as error:  # failing the call would also cost the program its rules for files
        if not program.has_landlock_warning:
            program.has_landlock_warning = True
            text = f"this program's own Landlock rules for TCP connects are not enforced ({error.strerror})"
            notices.send(worker.table, program, f"{text}: restrict it with --egress-allow")
    program.proceed(call)


def check_connect(program: TrappedProgram, call: Call, port: int) -> None:
    """Raise Failure(EACCES) if the caller has forbidden itself TCP connects to this port."""
    if not program.landlock_domains:
        return
    if (domain := _domain_of_thread(program, call.tid)) is None or port in domain.ports:
        return
    if not domain.spares_other_threads or _has_no_new_privs(procfs.status(call.tid)):
        raise Failure(errno.EACCES)


def recover(program: TrappedProgram, stored: dict[str, list[int]]) -> None:
    """Restore the domains that the previous worker has stored."""
    for fd in stored.pop(_key_of(program), ()):
        with libc.closing_fd(fd):
            saved = json.loads(os.pread(fd, os.fstat(fd).st_size, 0))
        program.landlock_domains = [Domain(frozenset(ports), spares) for ports, spares in saved]


def _domain_of_ruleset(program: TrappedProgram, call: Call) -> Domain | None:
    """Return what the call's ruleset allows, or None if it leaves connects alone or the kernel will refuse it."""
    status = procfs.status(call.tid)
    has_no_new_privs = _has_no_new_privs(status)
    if as_int(call.a0) < 0 or not (has_no_new_privs or int(status["CapEff"], 16) >> _CAP_SYS_ADMIN & 1):
        return None
    # No rule is expected for these two, so they tell whether the ruleset restricts connects at all.
    samples = {0, next(port for port in range(_LAST_PORT, 0, -1) if port not in program.landlock_ports)}
    listener = next(iter(program.acceptors.values()))
    with libc.closing_fd(program.copy(call, as_int(call.a0))) as ruleset:
        allowed = landlock.allowed_ports(ruleset, {*samples, *program.landlock_ports}, listener)
    return None if allowed is None or samples <= allowed else Domain(allowed, has_no_new_privs)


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
    saved = [[sorted(domain.ports), domain.spares_other_threads] for domain in program.landlock_domains]
    with libc.closing_fd(os.memfd_create("appswitch-landlock")) as fd:
        os.write(fd, json.dumps(saved).encode())
        worker.supervisor.store(_key_of(program), program.number, [fd])


def _key_of(program: TrappedProgram) -> str:
    return f"landlock-{program.number}"
