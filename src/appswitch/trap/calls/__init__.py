"""The handlers of trapped calls, with one file for each family of calls. Start reading at `connect`.

A handler receives the worker, the program and the call. It answers the call, lets the kernel continue it, raises
`Failure` with an errno, or *parks* it: leaves it blocked, to answer later. A *native* socket is one that the program
created in its own empty namespace. connect() and listen() replace it, and the other handlers make the replacement look
like the original. `or_nested` adds a second handler for sockets of namespaces that the program created itself.

`listen` puts a Unix listener in the socket's place, and a row into the service table. `accept` takes the next
connection from the kernel's queue of that listener. `wait_for` parks a connect() until its service exists
(`--wait-for`), and `reconnect` answers a second connect() on the same socket. `disconnect` and `linger` abort a
connection. `landlock` applies the rules for ports that a program has given itself. `io_uring` hands out rings.
`restricting_options` fails the calls that would rely on a socket filter or a TCP signature.

When a connect() to localhost finds no listener, `unknown_port` first asks the application's other hosts. Then
`host_loopback` has `model/routing/host_loopback.py` decide whether it goes to the machine's localhost. The inputs come
from `trap/addresses/machine_ports.py`, which knows who listens there, and from `table/own_ports.py`, which knows what
this copy of the application has bound. `trap/notices.py` explains a refusal to the user.
"""

from appswitch.launch import sandbox_filter
from appswitch.linux.arch import NUMBERS
from appswitch.linux.syscalls.seccomp import Call
from appswitch.trap.calls import (
    accept,
    bind,
    connect,
    epoll_control,
    io_uring,
    ioctl,
    landlock,
    listen,
    names,
    nested,
    options,
    sandbox_other_processes,
    socket_32_bits,
)
from appswitch.trap.calls.nested import or_nested
from appswitch.trap.program import TrappedProgram
from appswitch.trap.worker import Handler, Worker


def _epoll_create(worker: Worker, program: TrappedProgram, call: Call) -> None:
    """Note a new epoll, because replacing one of the program's sockets must then also update its epolls."""
    program.epolls.on_create(call.tid)
    program.proceed(call)


def _ptrace(worker: Worker, program: TrappedProgram, call: Call) -> None:
    """Let a debugger attach. A thread can have only one tracer, so the program's signal tracer detaches first."""
    if program.signal_tracer is None:
        program.proceed(call)
    else:
        program.signal_tracer.admit_debugger(call)


HANDLERS: dict[str, Handler] = {
    "connect": or_nested(connect.connect, nested.connect),
    "accept": or_nested(accept.accept, nested.accept),
    "accept4": or_nested(accept.accept, nested.accept),
    "getsockname": or_nested(names.getsockname, nested.getsockname),
    "getpeername": or_nested(names.getpeername, nested.getpeername),
    "bind": or_nested(bind.bind, nested.bind),
    "listen": or_nested(listen.listen, nested.listen),
    "setsockopt": or_nested(options.setsockopt, nested.setsockopt),
    "getsockopt": or_nested(options.getsockopt, nested.getsockopt),
    "epoll_create": _epoll_create,
    "epoll_create1": _epoll_create,
    "epoll_ctl": epoll_control.epoll_ctl,
    "ioctl": ioctl.ioctl,
    "io_uring_setup": io_uring.setup,
    "io_uring_register": io_uring.probe,
    "ptrace": _ptrace,
    "landlock_create_ruleset": landlock.create_ruleset,
    "landlock_add_rule": landlock.add_rule,
    "landlock_restrict_self": landlock.restrict_self,
    **dict.fromkeys(sandbox_filter.TRAPPED, sandbox_other_processes.check_target),
}
#: The handlers by this architecture's system call numbers.
BY_NUMBER = {NUMBERS[name]: handler for name, handler in HANDLERS.items() if name in NUMBERS}
BY_NUMBER |= dict.fromkeys(socket_32_bits.NUMBERS, socket_32_bits.refuse)
