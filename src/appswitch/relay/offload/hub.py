"""The hub: a private network namespace with a veth pair to each program's namespace, for offloaded datagrams.

    sender's as0 ──> sender's as1 ══ its peer in the hub ──> receiver's as1 ──> receiver's as0

`as0` is a program's device and `as1` its veth. Each arrow is an eBPF program of `bytecode.py`. Creating a veth takes
the kernel about 30 ms (synchronize_rcu), so a thread does it; only that thread is in the hub. Nothing outlives the
process: the hub ends with the thread, the veths with the hub, and the program on `as0` with its descriptor.
"""

import fcntl
import logging
import os
import select
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from queue import SimpleQueue
from typing import NamedTuple

from appswitch.linux import libc
from appswitch.linux.bpf import loader, tcx
from appswitch.linux.bpf.maps import BpfMap
from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.network import netlink
from appswitch.linux.network.device import LINK_HEADER_SIZE, MTU
from appswitch.linux.process.capabilities import SIOCGSKNS
from appswitch.relay.offload import bytecode
from appswitch.relay.program import RelayProgram

_DEVICE, _VETH = "as0", "as1"

log = logging.getLogger("appswitch.relay")


class Veth(NamedTuple):
    """A program's link to the hub. The eBPF program on its `as0` stays attached until `link_fd` is closed."""

    hub_ifindex: int
    link_fd: int


class Hub:
    """Creates and deletes veths in a thread. `on_created` gets each program and its veth, or None on failure."""

    def __init__(
        self, loop: EventLoop, bpf_map: BpfMap, on_created: Callable[[RelayProgram, Veth | None], None]
    ) -> None:
        """Raises OSError if this process cannot load eBPF programs or create an eventfd."""
        self._loop, self._map, self._on_created = loop, bpf_map, on_created
        self._hub_program = loader.load("crosses", bytecode.hub_program(bpf_map.fd), tcx.PROGRAM_TYPE)
        self._jobs: SimpleQueue[Callable[[], None]] = SimpleQueue()
        self._results: SimpleQueue[tuple[RelayProgram, Veth | None]] = SimpleQueue()
        self._wake_fd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self._hub_netns = -1
        self._thread: threading.Thread | None = None
        loop.watch(self._wake_fd, select.EPOLLIN, self._on_results)

    def add_veth(self, program: RelayProgram) -> None:
        try:
            assert program.diag is not None
            netns_fd = fcntl.ioctl(program.diag.socket.fileno(), SIOCGSKNS)
        except OSError as error:
            log.info("all datagrams of %s go through the relay: %s", program.name, error)
            self._on_created(program, None)
            return
        self._jobs.put(lambda: self._create(program, bool(LINK_HEADER_SIZE[program.kind]), netns_fd))
        if self._thread is None:
            self._thread = threading.Thread(target=self._run_thread, name="appswitch-hub", daemon=True)
            self._thread.start()

    def remove_veth(self, veth: Veth) -> None:
        os.close(veth.link_fd)
        self._jobs.put(lambda: self._delete(veth))

    def close(self) -> None:
        """Stop reporting new veths. The thread ends with the process."""
        self._loop.forget(self._wake_fd)

    def _on_results(self, _events: int) -> None:
        with suppress(BlockingIOError):
            os.eventfd_read(self._wake_fd)
        while not self._results.empty():
            self._on_created(*self._results.get())

    # ---- The methods below run in the hub's thread. ----

    def _run_thread(self) -> None:
        """Move this thread into a new network namespace, the hub, and run jobs forever."""
        try:
            os.unshare(os.CLONE_NEWNET)
            self._hub_netns = os.open("/proc/thread-self/ns/net", os.O_RDONLY | os.O_CLOEXEC)
        except OSError as error:
            log.info("datagrams go through the relay: %s", error)
        while True:
            self._jobs.get()()

    def _create(self, program: RelayProgram, ethernet: bool, netns_fd: int) -> None:
        """Create a program's veth, close `netns_fd`, and report the result to the event loop."""
        veth = None
        try:
            if self._hub_netns < 0:
                raise OSError("there is no namespace for it")
            veth = self._create_pair(program.id, ethernet, program.mac, netns_fd)
        except OSError as error:
            log.info("all datagrams of %s go through the relay: %s", program.name, error)
        finally:
            os.close(netns_fd)
            self._results.put((program, veth))
            os.eventfd_write(self._wake_fd, 1)

    def _create_pair(self, program: int, ethernet: bool, mac: bytes, netns_fd: int) -> Veth:
        name = f"e{program}"
        pair = netlink.veth_message(name, bytecode.MAC_ADDRESS, _VETH, bytecode.MAC_ADDRESS, netns_fd, MTU)
        with netlink.RouteSocket() as route:
            try:
                route.ask(pair)
            except FileExistsError:
                self._delete_stale_veth(netns_fd)
                route.ask(pair)
            hub_ifindex = socket.if_nametoindex(name)
            try:
                tcx.attach(self._hub_program, hub_ifindex, tcx.INGRESS)
                route.ask(netlink.link_message(hub_ifindex, up=True, arp=False, multicast=False))
                with self._in_namespace(netns_fd):
                    return Veth(hub_ifindex, self._set_up_program_side(hub_ifindex, ethernet, mac))
            except OSError:
                with suppress(OSError):
                    route.ask(netlink.delete_link_message(hub_ifindex))
                raise

    @contextmanager
    def _in_namespace(self, netns_fd: int) -> Iterator[None]:
        os.setns(netns_fd, os.CLONE_NEWNET)
        try:
            yield
        finally:
            os.setns(self._hub_netns, os.CLONE_NEWNET)

    def _delete_stale_veth(self, netns_fd: int) -> None:
        """Delete a veth left by a relay that died. The kernel can be slow to remove it with that relay's hub."""
        with self._in_namespace(netns_fd), netlink.RouteSocket() as route, suppress(OSError):
            route.ask(netlink.delete_link_message(socket.if_nametoindex(_VETH)))

    def _set_up_program_side(self, hub_ifindex: int, ethernet: bool, mac: bytes) -> int:
        """Set up the veth and `as0` from inside the program's namespace. Return the descriptor of the BPF link."""
        device, veth = socket.if_nametoindex(_DEVICE), socket.if_nametoindex(_VETH)
        tcx.load_and_attach("arrives", bytecode.receiver_program(device, mac), veth, tcx.INGRESS)
        with netlink.RouteSocket() as route:
            with suppress(OSError):  # IPv6 is disabled
                route.ask(netlink.no_link_local_message(veth))
            route.ask(netlink.link_message(veth, up=True, arp=False, multicast=False))
            with suppress(OSError):
                route.ask(netlink.no_multicast_message(veth))
        code = bytecode.sender_program(self._map.fd, hub_ifindex, veth, ethernet=ethernet)
        with libc.closing_fd(loader.load("sends", code, tcx.PROGRAM_TYPE)) as sender_fd:
            return tcx.attach_while_open(sender_fd, device, tcx.EGRESS, "appswitch_door")

    def _delete(self, veth: Veth) -> None:
        with suppress(OSError), netlink.RouteSocket() as route:  # it may have disappeared with the program's namespace
            route.ask(netlink.delete_link_message(veth.hub_ifindex))
