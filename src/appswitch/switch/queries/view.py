"""The snapshot of the supervisor's state that queries use besides the service table, and helpers that they share."""

import datetime
import fcntl
import ipaddress
import os
import socket
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from appswitch.control.paths import RunDir
from appswitch.model.options import dns_forward as dns_forwarding
from appswitch.model.switch_health import Health
from appswitch.model.virtual_ip import DEFAULT_RANGE
from appswitch.switch.registry import ProgramEntry
from appswitch.table.connections.inventory import KernelSocketInventory

Row = dict[str, Any]
_DEFAULT_NETWORK = ipaddress.IPv4Network(DEFAULT_RANGE)


@dataclass(frozen=True, slots=True)
class View:
    run_dir: RunDir
    started: float  # by the monotonic clock
    processes: list[tuple[str, int]]  # the role and pid of each process of the switch
    restarts: int
    workers: int
    entries: list[ProgramEntry]  # this host's programs
    cluster: dict[str, Any] | None = None
    network: ipaddress.IPv4Network = _DEFAULT_NETWORK  # the range of virtual IPs
    missing: tuple[tuple[str, str], ...] = ()  # each feature that the kernel lacks, and the consequence
    #: The uid of the user who sent the query.
    caller_uid: int = -1
    #: Problems and warnings that only the supervisor knows about.
    problems: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()
    #: The last measurement, which is current only for the requests of `Dispatcher.measure_before`.
    health: Health = field(default_factory=Health)
    #: The last programs that `appswitch stop` was applied to. `appswitch app` must not restart them.
    stopped: tuple[int, ...] = ()
    #: The number of programs that the launcher, the C version of `appswitch run`, has started.
    launched: int = 0
    #: Why the workers do not have the epoll reader (linux/bpf/epoll_reader/), or None if they do.
    why_no_epoll_reader: str | None = None
    #: Why a hostile program could connect past this switch, or "" (`switch.enforcement`).
    confinement_gap: str = ""
    #: The last programs that were killed because their tracer, the process that ptraces them, died.
    killed_with_tracer: tuple[str, ...] = ()
    dns_forward: str = dns_forwarding.AUTO  # the setting of that name
    outside_addresses: tuple[str, ...] = ()  # the values of `up --outside-address`
    upstreams: tuple[str, ...] = ()  # the values of `up --resolver`
    #: Lists the sockets that the workers have not recorded.
    sockets: KernelSocketInventory = field(default_factory=KernelSocketInventory)

    @property
    def host(self) -> str | None:
        """This host's name in its cluster."""
        return self.cluster["name"] if self.cluster else None

    @property
    def fds(self) -> list[int]:
        """The descriptors that a forked query needs: sockets in network namespaces, and the layouts of sandboxes."""
        return [
            fd
            for entry in self.entries
            for fd in (entry.diags.queries, *entry.fds.get("engine", ()), *entry.fds.get("sandbox", ()))
        ]


def iso(timestamp: float) -> str:
    return datetime.datetime.fromtimestamp(timestamp, datetime.UTC).isoformat(timespec="milliseconds")


def format_endpoint(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def for_each_diag_socket(view: View, entries: Iterable[ProgramEntry], ask: Callable[[socket.socket], None]) -> None:
    """Call `ask` with a sock_diag socket in each program's network namespace. OSError is ignored."""
    # Other queries share these sockets, so only one may use them at a time.
    with open(f"{view.run_dir.state}/diag.lock", "wb") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        for entry in entries:
            # The socket came from a client, which may still hold it and make it fail.
            with socket.socket(fileno=os.dup(entry.diags.queries)) as netlink, suppress(OSError):
                ask(netlink)
