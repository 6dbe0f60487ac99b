"""Moves established UDP conversations between two programs of this host into the kernel, bypassing the relay.

The relay routes a conversation as usual, and then enters it into a BPF map that the programs of `bytecode.py` look up.
They forward it over veths through the hub, a private namespace. Other conversations, fragments, packets with IP options
and ICMP errors still reach the relay. Offloading needs root; without it, the relay forwards everything.
"""

import logging
import os
import time
from collections.abc import Iterable

from appswitch.dns.forward import Stats
from appswitch.linux import features
from appswitch.linux.bpf.maps import HASH, NO_PREALLOC, BpfMap, MapSpec
from appswitch.linux.events.event_loop import EventLoop
from appswitch.relay.offload.bytecode import KEY, VALUE
from appswitch.relay.offload.hub import Hub, Veth
from appswitch.relay.offload.plan import MapEntry, OffloadPlan
from appswitch.relay.program import RelayProgram
from appswitch.relay.udp.conntrack import Hop, Owner, UdpFlow

#: Datagrams after which a conversation is offloaded. A single request and reply is not worth creating a veth.
OFFLOAD_AFTER = 8
#: Larger packets, in bytes, stay with the relay, because the kernel would not add an Ethernet header to TUN's.
MAX_PACKET_SIZE = 16000
#: The longest wait, in seconds, for a busy sender's queue at the relay to empty before it is offloaded anyway.
_DRAIN_TIMEOUT = 0.25
#: The size of the map: two entries per conversation, about 10 MB when full. The relay forwards the rest.
_MAX_ENTRIES = 65536
_LAST_SEEN, _COUNT = 1, 2  # fields of the map's `VALUE`

log = logging.getLogger("appswitch.relay")


class Offload:
    """`flow.offload_countdown` is the number of packets until the relay calls `on_packet`: 1 is the next, 0 never."""

    def __init__(self, loop: EventLoop, stats: Stats) -> None:
        self._stats = stats
        self._plan = OffloadPlan()
        self._programs: dict[Owner, RelayProgram] = {}
        self._veths: dict[Owner, Veth] = {}
        self._hub: Hub | None = None
        if os.geteuid() != 0 or features.left_out(features.UDP_OFFLOAD):
            return
        try:
            self._map = BpfMap.create("appswitch_udp", MapSpec(HASH, KEY.size, VALUE.size, _MAX_ENTRIES, NO_PREALLOC))
            self._hub = Hub(loop, self._map, self._on_veth_created)
        except OSError as error:
            log.info("all datagrams go through the relay: %s", error)

    def is_eligible(self, program: RelayProgram) -> bool:
        """Return whether the program can be offloaded. It must be root's: a user could pass off another's namespace."""
        is_root = program.identity is not None and program.identity.uid == 0
        # The kernel would deliver all of a container's datagrams to its first device.
        return is_root and self._hub is not None and program.diag is not None and not program.further_macs

    def attach(self, program: RelayProgram) -> None:
        self._programs[program.id] = program

    def detach(self, program: RelayProgram) -> None:
        """Unregister a program that has ended. Its conversations must have been forgotten first."""
        if self._programs.pop(program.id, None) is not None:
            self._plan.remove_program(program.id)
            veth = self._veths.pop(program.id, None)
            if veth is not None and self._hub is not None:
                self._hub.remove_veth(veth)

    def close(self) -> None:
        """Stop creating veths. Offloaded conversations continue until this process ends."""
        if self._hub is not None:
            self._hub.close()

    # ---- Conversations ----

    def consider(self, flow: UdpFlow, client: RelayProgram, server: RelayProgram) -> None:
        """Offload their conversation once it is established, if both programs qualify and pass their health checks."""
        if self.is_eligible(client) and self.is_eligible(server) and not (client.failing or server.failing):
            flow.offload_countdown = flow.offload_countdown or OFFLOAD_AFTER

    def on_health_change(self, program: RelayProgram, hops: Iterable[Hop]) -> None:
        """Return a failing program's conversations to the relay, which can fail over. Offload them again afterwards."""
        for hop in hops:
            is_direct = isinstance(hop.to, RelayProgram) and hop.rewrite is None
            if program.failing:
                self.forget(hop.flow)
            elif is_direct and hop.to.addresses.isdisjoint(program.addresses):
                self.consider(hop.flow, program, hop.to)

    def on_packet(self, flow: UdpFlow, length: int) -> None:
        """Start offloading the conversation if possible. `length` is in bytes, or 0 for a batch of small datagrams."""
        if length > MAX_PACKET_SIZE:
            # Smaller, offloaded packets would overtake this one, so the whole conversation stays with the relay.
            self.forget(flow)
        elif self._plan.entries(flow):
            flow.offload_countdown = 1  # only the other direction is offloaded so far
        elif self._hub is not None and len(flow.keys) == 2:
            for owner in self._plan.request(flow):
                self._hub.add_veth(self._programs[owner])
            for owner, _ in flow.keys:
                self._set_deadline(owner)

    def offload_waiting(self, program: RelayProgram) -> None:
        """Offload a program's waiting conversations, now that none of its datagrams is queued at the relay."""
        program.offload_deadline = 0.0
        for flow, entry in self._plan.take_ready(program.id):
            if len(self._plan.entries(flow)) < 2:  # count a conversation for its first direction only
                self._stats.add("offloaded")
            self._write_entry(flow, entry)

    def last_seen(self, flow: UdpFlow) -> float:
        """Return the monotonic time at which the kernel last forwarded a datagram of the conversation, or 0."""
        values = [self._map.get(entry.key) for entry in self._plan.entries(flow)]
        return max((VALUE.unpack(value)[_LAST_SEEN] / 1e9 for value in values if value is not None), default=0.0)

    def forget(self, flow: UdpFlow) -> None:
        """Remove a conversation from the map, because it has ended or must return to the relay."""
        flow.offload_countdown = 0
        for entry in self._plan.remove_flow(flow):
            if (value := self._map.take(entry.key)) is not None:
                self._stats.add("datagrams_offloaded", VALUE.unpack(value)[_COUNT])

    def _write_entry(self, flow: UdpFlow, entry: MapEntry) -> None:
        """Write one direction of a conversation into the map, keeping the entry's count if it exists."""
        if entry not in self._plan.entries(flow):
            return  # the conversation was forgotten, because another of its entries did not fit
        old = self._map.get(entry.key)
        count = 0 if old is None else VALUE.unpack(old)[_COUNT]
        try:
            self._map.put(entry.key, VALUE.pack(entry.hub_ifindex, time.monotonic_ns(), count))
            flow.offload_countdown = 1
        except OSError:  # the map is full
            self.forget(flow)

    # ---- Veths ----

    def _on_veth_created(self, program: RelayProgram, veth: Veth | None) -> None:
        """Record a program's new veth, or its failure if `veth` is None. Delete it if the program has ended."""
        if self._programs.get(program.id) is not program:
            if veth is not None and self._hub is not None:
                self._hub.remove_veth(veth)
            return
        if veth is not None:
            self._veths[program.id] = veth
        self._plan.set_veth(program.id, None if veth is None else veth.hub_ifindex)
        for owner in self._programs:
            self._set_deadline(owner)

    def _set_deadline(self, owner: Owner) -> None:
        """If the program has conversations ready, set the deadline for the relay to call `offload_waiting`."""
        program = self._programs[owner]
        if not program.offload_deadline and self._plan.has_ready(owner):
            program.offload_deadline = time.monotonic() + _DRAIN_TIMEOUT
