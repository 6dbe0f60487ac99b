"""The binary formats of the BPF maps of `--generator kernel`. native/bpf/shared.h has the same structs, with comments.

The *hooks* are the BPF programs that read them, and a *worker* is the process that decides what they cannot. A *real
port* is the host's port behind a program's virtual one. Running programs keep their hooks across an upgrade, so a
change here needs a new `formats.STATE`. native/core/transports/gate.c repeats the formats of gates and arrivals.
"""

import mmap
import struct
from collections.abc import Sequence
from ipaddress import IPv4Network
from typing import NamedTuple

from appswitch.linux.bpf import maps
from appswitch.linux.bpf.maps import NO_PREALLOC, MapSpec
from appswitch.model.address import ANY

#: The limits on a service's instances for one client, on outside address ranges, and on the cluster's keys. A worker
#: makes the connections to further ranges, and further keys do not authenticate direct connections. Each client uses
#: its own selection of a larger service's instances.
MAX_BACKENDS, MAX_RANGES, MAX_KEYS = 32, 256, 4
#: The size of one program's route map.
MAX_ROUTES = 1 << 17

#: The roles of a socket.
FRESH, PREPARING, LISTENER, CLIENT, SERVER = range(5)
#: What a socket is bound to. BOUND_PORT leaves the source address to connect().
UNBOUND, BOUND_PORT, BOUND_ADDRESS = range(3)
#: The paths that a connection can take.
NO_PATH, LOCAL, REMOTE, FALLBACK, EGRESS, INGRESS = range(6)
#: The actions of a route. REFUSE_UNLESS_NEW leaves ephemeral ports, which may be too new for the map, to a worker.
BALANCE, TO_WORKER, TO_OUTSIDE, REFUSE, REFUSE_UNLESS_NEW = range(5)
#: The kinds of gates. A gate is the BPF filter on a listener, which admits only known clients.
SERVICE_GATE, FALLBACK_GATE, PROBE_GATE = range(3)

#: Added to a real port, this gives the key of the gate that remains when the port's listener has closed.
BACKSTOP = 1 << 16

U32, U64 = struct.Struct("=I"), struct.Struct("=Q")
IDENTITY = struct.Struct("=QII16s16s")  # host's namespace, program, fallback port, IPv4 and IPv6 source
SETTINGS = struct.Struct(f"=QQQ{16 * MAX_KEYS}s")  # end of the lease, number of keys, `tunnel_range`, keys
ROUTE_KEY = struct.Struct("=16sHH")  # address, port (or a range's index), whether it is a range
BACKEND = struct.Struct("=4sIqQ")  # address, port, clock offset, time until which it counts as down
CALLER = struct.Struct("=4sHH")  # address, port, the listener's real port
ARRIVAL = struct.Struct("=16sI16sI12xH2x")  # client's and server's virtual address and port, path; `seen` comes last
FLOW = struct.Struct("=16sQIHH")  # address, backend, program, port, errno
_END = struct.Struct("=16sI16sIQqIH6B4x")  # SocketState
_GATE = struct.Struct("=QQII16s16s")  # Gate
_ROUTE = struct.Struct(f"=HHHBBII{12 * MAX_BACKENDS}s")  # action, errno, count, random, has_others, total, step, data

ROUTES = MapSpec(maps.HASH, ROUTE_KEY.size, _ROUTE.size, MAX_ROUTES, NO_PREALLOC)
MAPS = {
    "identities": MapSpec(maps.CGROUP_STORAGE, U64.size, IDENTITY.size),  # each program's number and addresses
    "settings": MapSpec(maps.ARRAY, U32.size, SETTINGS.size, 1),
    "ends": MapSpec(maps.SOCKET_STORAGE, U32.size, _END.size, 0, NO_PREALLOC | maps.CLONE),  # each SocketState
    "programs": MapSpec(maps.HASH_OF_MAPS, U32.size, U32.size, 4096, NO_PREALLOC),  # each program's ROUTES
    "turns": MapSpec(maps.LRU_HASH, 20, U32.size, 8192),  # round-robin positions
    # If this map is full, a worker makes the connections to further listeners.
    "backends": MapSpec(maps.HASH, U64.size, BACKEND.size, 1 << 16, NO_PREALLOC),  # listeners, by gate id
    "gates": MapSpec(maps.HASH, U32.size, _GATE.size, 1 << 16, NO_PREALLOC),
    # If this map is full, the server sees the oldest handshake's client as 0.0.0.0.
    "arrivals": MapSpec(maps.LRU_HASH, CALLER.size, ARRIVAL.size, 1 << 15),  # the clients of unfinished handshakes
    "used_macs": MapSpec(maps.LRU_HASH, U64.size, 1, 1 << 18),  # against replays of our TCP option
    # If this map is full, further flows are not recorded.
    "flows": MapSpec(maps.HASH, FLOW.size, U64.size, 1 << 14, NO_PREALLOC),  # counts of connects
    "bell": MapSpec(maps.RING, 0, 0, mmap.PAGESIZE),  # wakes the process that writes the maps
    # Programs' listeners, by real port.
    "listeners": MapSpec(maps.REUSEPORT_SOCKETS, U32.size, U32.size, 1 << 16),
    # If this map is full, a further connection is not checked for a duplicate.
    "connections": MapSpec(maps.HASH, 44, 1, 1 << 16, NO_PREALLOC),  # the addresses of bound clients
}


class SocketState(NamedTuple):
    """What the hooks store with each socket, including the addresses that its program sees: `struct end`."""

    local: bytes = ANY
    local_port: int = 0
    peer: bytes = ANY
    peer_port: int = 0
    backend: int = 0
    clock_offset: int = 0
    program: int = 0
    real_port: int = 0
    role: int = FRESH
    path: int = NO_PATH
    bound: int = UNBOUND
    v6only: int = False
    reuseport: int = False
    has_timeout: int = False

    def packed(self) -> bytes:
        return _END.pack(*self)

    @classmethod
    def unpack(cls, data: bytes | None) -> SocketState:
        return cls(*_END.unpack(data)) if data else cls()


class Gate(NamedTuple):
    """The admission filter of one listener, stored under its real port: `struct gate`."""

    id: int
    instance: int = 0
    kind: int = SERVICE_GATE
    program: int = 0
    local4: bytes = ANY
    local6: bytes = ANY

    def packed(self) -> bytes:
        return _GATE.pack(*self)

    @classmethod
    def unpack(cls, data: bytes) -> Gate:
        return cls(*_GATE.unpack(data))


def tunnel_range(network: IPv4Network) -> int:
    """Return the tunnel's network for `SETTINGS`."""
    return int.from_bytes(network.network_address.packed + network.netmask.packed, "little")


def backstop_key(port: int) -> bytes:
    return U32.pack(BACKSTOP + port)


def was_admitted(arrival: bytes | None) -> bool:
    """Return whether an `arrivals` entry shows that the gate saw the SYN: it is deleted, or its `seen` is set."""
    return arrival is None or any(arrival[-2:])


def plain_route(action: int, error: int = 0) -> bytes:
    """Pack a route that has only an action, and the errno for a refusal."""
    return _ROUTE.pack(action, error, 0, 0, 0, 0, 0, b"")


def range_route(addresses: tuple[bytes, bytes], ports: tuple[int, int], action: int, error: int = 0) -> bytes:
    """Pack a route for an inclusive range of addresses and of ports."""
    halves = (int.from_bytes(address[offset : offset + 8]) for address in addresses for offset in (0, 8))
    return _ROUTE.pack(action, error, 0, 0, 0, 0, 0, struct.pack("=4Q2H", *halves, *ports))


def balanced_route(ids: Sequence[int], bounds: Sequence[int], step: int, *, random: bool, has_others: bool) -> bytes:
    """Pack a route over the gates `ids`, weighted by `balance.shares`. With `has_others`, more instances exist."""
    backends = b"".join(map(U64.pack, ids)).ljust(8 * MAX_BACKENDS, b"\0") + b"".join(map(U32.pack, bounds))
    return _ROUTE.pack(BALANCE, 0, len(ids), random, has_others, bounds[-1], step, backends)
