"""Loads and attaches the BPF programs (*hooks*) that answer socket calls in the kernel, and gives access to their maps.

A switch has one set, which its processes share as a list of file descriptors. A gate is the BPF program on a listener,
which admits only known clients. A real port is the host's port behind a program's virtual one.
"""

import _socket
import errno
import logging
import os
import socket
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress

from appswitch.features.kernel import layout, objects
from appswitch.features.kernel.layout import U32, U64, Gate, SocketState
from appswitch.linux import libc
from appswitch.linux.bpf import foreign_hooks, loader
from appswitch.linux.bpf.maps import BpfMap
from appswitch.linux.sockets.ports import bind_in
from appswitch.linux.sockets.sockopt import LOOPBACK_INDEX, NO_DEVICE, SO_BINDTOIFINDEX, SO_NETNS_COOKIE
from appswitch.model.address import is_link_local6
from appswitch.model.identity import Identity

log = logging.getLogger("appswitch.worker")

_SOCK_OPS, _SOCK_ADDR, _REUSEPORT, _SOCKOPT = 13, 18, 21, 25
_ATTACH_REUSEPORT_EBPF = 52
#: Each program's type and attach type (linux/bpf.h). The gate attaches to listeners, and all others to cgroups.
_PROGRAMS = {
    "gate": (_REUSEPORT, 0),
    "sockops": (_SOCK_OPS, 3),
    "bind4": (_SOCK_ADDR, 8),
    "bind6": (_SOCK_ADDR, 9),
    "connect4": (_SOCK_ADDR, 10),
    "connect6": (_SOCK_ADDR, 11),
    "getsockopt": (_SOCKOPT, 21),
    "setsockopt": (_SOCKOPT, 22),
    "getpeername4": (_SOCK_ADDR, 29),
    "getpeername6": (_SOCK_ADDR, 30),
    "getsockname4": (_SOCK_ADDR, 31),
    "getsockname6": (_SOCK_ADDR, 32),
}


class HookConflict(OSError):
    """Another tool's hook excludes ours. `strerror` names it, and says what to do."""


def load(running: Sequence[int] = ()) -> list[int]:
    """Return new descriptors of the maps and programs, for `Hooks`. Raises OSError on failure.

    `running` is the set that is in use, if any.
    """
    if running:
        return list(map(os.dup, running))
    files = objects.read()
    with ExitStack() as on_failure:

        def close_on_failure(fd: int) -> int:
            on_failure.callback(os.close, fd)
            return fd

        # "programs" is a map of maps, which needs a template of its inner maps.
        with libc.closing_fd(BpfMap.create("as_routes", layout.ROUTES._replace(max_entries=1)).fd) as routes:
            maps = {
                name: close_on_failure(BpfMap.create(f"as_{name}", spec, routes if name == "programs" else 0).fd)
                for name, spec in layout.MAPS.items()
            }
        code = {name: text for elf in files for name, text in loader.read_object(elf, maps).items()}
        programs = [
            close_on_failure(loader.load(f"as_{name}", code[name], *types, explain=True))
            for name, types in _PROGRAMS.items()
        ]
        on_failure.pop_all()
    return [*maps.values(), *programs]


class Hooks:
    """The loaded maps and programs. It borrows the descriptors that `load` returned, and does not close them."""

    def __init__(self, fds: Sequence[int]) -> None:
        self.fds = fds
        map_fds = fds[: -len(_PROGRAMS)]
        maps = {name: BpfMap(fd, layout.MAPS[name]) for name, fd in zip(layout.MAPS, map_fds, strict=True)}
        self.settings, self.programs, self.backends = maps["settings"], maps["programs"], maps["backends"]
        # `ends` has each socket's SocketState. `bell` is the ring buffer that wakes the process that writes the maps.
        self.ends, self.arrivals, self.flows, self.bell = maps["ends"], maps["arrivals"], maps["flows"], maps["bell"]
        self._identities, self.gate_map = maps["identities"], maps["gates"]
        self._listeners = maps["listeners"]
        self._program_fds = dict(zip(_PROGRAMS, fds[len(maps) :], strict=True))

    def attach(self, cgroup: int, number: int, who: Identity, fallback: _socket.socket) -> None:
        """Hook a program's cgroup. `fallback`, a new socket from it, will get the connects that BPF cannot decide."""
        self.attach_programs(cgroup)
        gate = Gate(0, kind=layout.FALLBACK_GATE, program=number)
        port = self.listen(fallback, SocketState(), gate, socket.SOMAXCONN, "127.0.0.1")
        namespace = U64.unpack(fallback.getsockopt(socket.SOL_SOCKET, SO_NETNS_COOKIE, 8))[0]
        identity = layout.IDENTITY.pack(namespace, number, port, who.source4, who.source6)
        self._identities.put(U64.pack(os.fstat(cgroup).st_ino), identity)

    def attach_programs(self, cgroup: int) -> None:
        """Attach all hooks to a cgroup. Raises HookConflict if another tool's hook forbids that, or else OSError."""
        for name, (_, attach_type) in _PROGRAMS.items():
            try:
                if name != "gate":
                    loader.attach(self._program_fds[name], cgroup, attach_type, loader.ALLOW_MULTI)
            except PermissionError:
                if explanation := foreign_hooks.explain_attach(cgroup, attach_type):
                    raise HookConflict(errno.EPERM, explanation) from None
                raise

    def attach_for_probes(self, cgroup: int) -> None:
        """Let sockets that are created in this cgroup send our TCP option."""
        loader.attach(self._program_fds["sockops"], cgroup, _PROGRAMS["sockops"][1], loader.ALLOW_MULTI)

    def state(self, sock: _socket.socket) -> SocketState:
        return SocketState.unpack(self.ends.get(U32.pack(sock.fileno())))

    def set_state(self, sock: _socket.socket, state: SocketState) -> None:
        self.ends.put(U32.pack(sock.fileno()), state.packed())

    def listen(
        self,
        sock: _socket.socket,
        state: SocketState,
        gate: Gate,
        backlog: int,
        address: str,
        ports: tuple[int, int] | None = None,
        free_port: Callable[[], bool] = lambda: False,
    ) -> int:
        """Bind a socket of the host and listen behind a gate. Return its real port. Raises OSError on failure.

        While `ports` is full, `free_port` is called to close one, and returns whether it has.
        """
        self.set_state(sock, state._replace(role=layout.PREPARING))
        try:
            _bind(sock, address, ports, free_port)
            port: int = sock.getsockname()[1]
            self.gate_map.delete(layout.backstop_key(port))  # a worker that died may have left it
            # Some kernels attach a gate only to a listening socket. Binding to no device keeps SYNs out until then.
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
            sock.setsockopt(socket.SOL_SOCKET, SO_BINDTOIFINDEX, NO_DEVICE)
            sock.listen(backlog)
            sock.setsockopt(socket.SOL_SOCKET, _ATTACH_REUSEPORT_EBPF, self._program_fds["gate"])
            # The kernel reports the device as the scope of a link-local address, whose clients all arrive by `lo`.
            sock.setsockopt(socket.SOL_SOCKET, SO_BINDTOIFINDEX, LOOPBACK_INDEX if is_link_local6(state.local) else 0)
            self.set_state(sock, state._replace(role=layout.LISTENER, real_port=port))
            self.gate_map.put(U32.pack(port), gate.packed())
        except OSError:
            with suppress(OSError):
                sock.shutdown(socket.SHUT_RDWR)
            self.set_state(sock, state)
            raise
        return port

    def open_backstop(self, sock: _socket.socket, port: int) -> int:
        """Return a second listener at the real port of the listener `sock`, which gets no clients while that is open.

        Raises OSError on failure.
        """
        self._listeners.put(U32.pack(port), U32.pack(sock.fileno()))
        family = sock.getsockopt(socket.SOL_SOCKET, socket.SO_DOMAIN)
        with socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as backstop:
            os.fchown(backstop.fileno(), os.fstat(sock.fileno()).st_uid, -1)  # only one user's sockets share a port
            backstop.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
            device = sock.getsockopt(socket.SOL_SOCKET, SO_BINDTOIFINDEX)
            backstop.setsockopt(socket.SOL_SOCKET, SO_BINDTOIFINDEX, device)  # or it would not share the gate
            backstop.bind(("", port))
            backstop.listen(socket.SOMAXCONN)
            return backstop.detach()

    def set_backstop_gate(self, port: int, gate: Gate | None) -> None:
        """Set the gate that admits clients to a port's backstop once its listener has closed. None admits nobody."""
        if gate is None:
            self.gate_map.delete(layout.backstop_key(port))
        else:
            self.gate_map.put(layout.backstop_key(port), gate.packed())

    def gate(self, port: int) -> Gate | None:
        """Return the gate at this real port, or None once its listener is closed."""
        value = self.gate_map.get(U32.pack(port))
        return None if value is None else Gate.unpack(value)

    def gates(self) -> dict[int, Gate]:
        """Return the gates of all open listeners, by real port."""
        ports = (U32.unpack(key)[0] for key in self.gate_map.keys())  # noqa: SIM118
        return {port: gate for port in ports if port < layout.BACKSTOP and (gate := self.gate(port))}

    def remove_gate(self, port: int) -> None:
        self.gate_map.delete(U32.pack(port))


def _bind(sock: _socket.socket, address: str, ports: tuple[int, int] | None, free_port: Callable[[], bool]) -> None:
    """Bind without SO_REUSEPORT, which could join another listener. EINVAL means that it is still bound from before."""
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 0)
    with socket.socket(fileno=os.dup(sock.fileno())) as typed:  # a bare socket object does not know its family
        try:
            bind_in(typed, address, ports)
        except OSError as error:
            if error.errno == errno.EADDRINUSE and free_port():
                _bind(sock, address, ports, free_port)
            elif error.errno == errno.EADDRINUSE and ports is not None:
                log.warning("--port-range is full, so other hosts reach a listener by the fallback at best: widen it")
                bind_in(typed, address, None)
            elif error.errno != errno.EINVAL:
                raise


def new_id() -> int:
    """Return a random gate id. It is never 0, and fits a signed 64-bit integer."""
    return int.from_bytes(os.urandom(8)) >> 1 | 1
