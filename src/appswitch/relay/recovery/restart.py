"""Has a new relay process continue the work of the previous one, and leaves its own to the next.

The supervisor sends a new relay the kept sockets, then the running programs, and then `StartRelay`.
"""

import select
import socket
from collections.abc import Callable

from appswitch.relay.dns.server import DnsServer
from appswitch.relay.packets import packets
from appswitch.relay.recovery.kept_sockets import KeptSockets
from appswitch.relay.shared_devices import SharedDevices
from appswitch.relay.udp.stack import UdpStack


class Restart:
    def __init__(self, programs: SharedDevices, udp: UdpStack, dns: DnsServer, kept: KeptSockets) -> None:
        self._programs = programs
        self._udp = udp
        self._dns = dns
        self._kept = kept
        self.has_resumed = False

    def await_programs(self, control: socket.socket, handle_message: Callable[[], bool]) -> None:
        """If a previous process has left conversations or sockets, let datagrams wait until they can be delivered.

        `handle_message` handles one message of `control`, and returns False once that is closed.
        """
        poll = select.poll()
        poll.register(control, select.POLLIN)
        poll.poll()
        is_open = handle_message()  # sockets are sent first
        is_resuming = bool(self._udp.saved) or self._kept.has_inherited
        while is_resuming and is_open and not self.has_resumed:
            poll.poll()
            is_open = handle_message()

    def resume(self) -> None:
        """Continue the previous process's conversations and queries. Call this once, when its programs are attached."""
        self.has_resumed = True
        self._udp.saved.resume(self._udp.flows, self._udp.reopening.reopen, self._kept.close_unclaimed)
        self._repeat_queries()

    def _repeat_queries(self) -> None:
        """Answer the queries that the previous process left open."""
        for program_id, query, socket_index, client, *_ in self._dns.open_queries.take_inherited():
            if (program := self._programs.owner_for(program_id)) is None:
                continue
            if socket_index is not None:
                self._dns.resolve_at_socket(program, program.dns_sockets[socket_index], client, query)
            elif packet := packets.datagram_packet(packets.FourTuple(*client), query):
                self._dns.resolve_packet(program, packet, query)

    def hand_over(self) -> None:
        """Leave the saved state as it is. Call this before the programs are detached, which would remove it."""
        self._udp.affinity.close()
        self._udp.saved.close()
        self._dns.open_queries.close()
