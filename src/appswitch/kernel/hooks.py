"""The loaded BPF programs and their maps. All programs of a switch share one set, as a list of descriptors."""

from __future__ import annotations

import _socket
import errno
import logging
import os
import socket
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from pathlib import Path

from appswitch.kernel import layout
from appswitch.kernel.layout import U32, U64, Gate, SocketState
from appswitch.linux.bpf import loader
from appswitch.linux.bpf.maps import BpfMap
from appswitch.linux.ports import bind_in
from appswitch.linux.sockopt import NO_DEVICE, SO_BINDTOIFINDEX, SO_NETNS_COOKIE
from appswitch.model.identity import Identity

log = logging.getLogger("appswitch.worker")

OBJECTS = Path(__file__).with_name("bin")
NOT_BUILT = "its BPF programs are not built: install a package of AppSwitch, or run `make bpf`"

_SOCK_OPS, _SOCK_ADDR, _REUSEPORT, _SOCKOPT = 13, 18, 21, 25
_ATTACH_REUSEPORT_EBPF = 52
#: The type of each program, and where it attaches. The gate attaches to listeners, all others to control groups.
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


def load() -> list[int]:
    """Returns the descriptors for `Hooks`. Raises OSError."""
    objects = [path.read_bytes() for path in OBJECTS.glob("*.o")]
    if not objects:
        raise OSError(errno.ENOENT, NOT_BUILT)
    with ExitStack() as on_failure:

        def opened(fd: int) -> int:
            on_failure.callback(os.close, fd)
            return fd

        routes = BpfMap.create("as_routes", layout.ROUTES._replace(max_entries=1)).fd
        try:
            maps = {
                name: opened(BpfMap.create(f"as_{name}", spec, routes if name == "programs" else 0).fd)
                for name, spec in layout.MAPS.items()
            }
        finally:
            os.close(routes)
        code = {name: text for elf in objects for name, text in loader.read_object(elf, maps).items()}
        programs = [
            opened(loader.load(f"as_{name}", code[name], *types, explain=True)) for name, types in _PROGRAMS.items()
        ]
        on_failure.pop_all()
    return [*maps.values(), *programs]


class Hooks:
    """Borrows the descriptors from `load`."""

    def __init__(self, fds: Sequence[int]) -> None:
        self.fds = fds
        maps = {name: BpfMap(fd, layout.MAPS[name]) for name, fd in zip(layout.MAPS, fds, strict=False)}
        self.settings, self.programs, self.backends = maps["settings"], maps["programs"], maps["backends"]
        self.ends, self.arrivals, self.flows, self.bell = maps["ends"], maps["arrivals"], maps["flows"], maps["bell"]
        self._identities, self._gates = maps["identities"], maps["gates"]
        self._code = dict(zip(_PROGRAMS, fds[len(maps) :], strict=True))

    def attach(self, cgroup: int, number: int, who: Identity, fallback: _socket.socket) -> None:
        """Serve the program in this group. `fallback` is a new socket of the group, and listens afterwards.

        Raises OSError.
        """
        for name, (_, where) in _PROGRAMS.items():
            if name != "gate":
                loader.attach(self._code[name], cgroup, where, loader.ALLOW_MULTI)
        gate = Gate(0, kind=layout.FALLBACK_GATE, program=number)
        port = self.listen(fallback, SocketState(), gate, socket.SOMAXCONN, "127.0.0.1")
        namespace = U64.unpack(fallback.getsockopt(socket.SOL_SOCKET, SO_NETNS_COOKIE, 8))[0]
        identity = layout.IDENTITY.pack(namespace, number, port, who.source4, who.source6)
        self._identities.put(U64.pack(os.fstat(cgroup).st_ino), identity)

    def attach_for_probes(self, cgroup: int) -> None:
        """Sockets that are made in this group can send the option."""
        loader.attach(self._code["sockops"], cgroup, _PROGRAMS["sockops"][1], loader.ALLOW_MULTI)

    def state(self, sock: _socket.socket) -> SocketState:
        return SocketState.of(self.ends.get(U32.pack(sock.fileno())))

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
    ) -> int:
        """Let a socket of the host listen behind a gate. Returns its real port. Raises OSError."""
        self.set_state(sock, state._replace(role=layout.PREPARING))
        try:
            _bind(sock, address, ports)
            # Some kernels attach a gate only to a socket that listens. Without a device it gets no SYN until then.
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
            sock.setsockopt(socket.SOL_SOCKET, SO_BINDTOIFINDEX, NO_DEVICE)
            sock.listen(backlog)
            sock.setsockopt(socket.SOL_SOCKET, _ATTACH_REUSEPORT_EBPF, self._code["gate"])
            sock.setsockopt(socket.SOL_SOCKET, SO_BINDTOIFINDEX, 0)
            port: int = sock.getsockname()[1]
            self.set_state(sock, state._replace(role=layout.LISTENER, real_port=port))
            self._gates.put(U32.pack(port), gate.packed())
        except OSError:
            with suppress(OSError):
                sock.shutdown(socket.SHUT_RDWR)
            self.set_state(sock, state)
            raise
        return port

    def gate(self, port: int) -> Gate | None:
        """None once its listener is closed."""
        found = self._gates.get(U32.pack(port))
        return None if found is None else Gate.of(found)

    def gates(self) -> dict[int, Gate]:
        """By real port."""
        ports = (U32.unpack(key)[0] for key in self._gates.keys())  # noqa: SIM118
        return {port: gate for port in ports if (gate := self.gate(port))}

    def remove_gate(self, port: int) -> None:
        self._gates.delete(U32.pack(port))


def _bind(sock: _socket.socket, address: str, ports: tuple[int, int] | None) -> None:
    """Without SO_REUSEPORT, or it could join another listener. One that has listened before may still have its port."""
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 0)
    with socket.socket(fileno=os.dup(sock.fileno())) as typed:  # a view does not know its family
        try:
            bind_in(typed, address, ports)
        except OSError as error:
            if error.errno == errno.EADDRINUSE and ports is not None:
                log.warning("--port-range is full, so other hosts reach a listener by the fallback at best: widen it")
                bind_in(typed, address, None)
            elif error.errno != errno.EINVAL:
                raise


def new_id() -> int:
    """For a gate. It is never 0, and fits a signed number."""
    return int.from_bytes(os.urandom(8)) >> 1 | 1
