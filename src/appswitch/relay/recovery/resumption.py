"""Saves how each UDP conversation (flow) began, and begins it again in the next relay process.

The other side of a conversation may only keep sending, so the next relay cannot wait for a program's datagram. A saved
conversation passes the same routing and policy as a new one. The file cannot admit anything that they refuse.
"""

import time
from collections import deque
from collections.abc import Callable
from typing import Any

from appswitch.linux.events.event_loop import EventLoop
from appswitch.model.policy.party import Party
from appswitch.relay.egress.conversations import OutsidePeer
from appswitch.relay.other_hosts.peer_relays import RemotePeer
from appswitch.relay.packets.packets import Reason
from appswitch.relay.program import RelayProgram
from appswitch.relay.recovery.journal import Journal
from appswitch.relay.udp.conntrack import FlowTable, Hop, UdpFlow

#: Who began a conversation: a program of this host; a client of another host or of a gateway; a client on a container
#: engine's network. This is the first byte of a key in the journal.
BY_PROGRAM = b"p"
BY_REMOTE = b"r"
BY_ENGINE = b"e"
#: Seconds for which conversations are reopened before any datagram is read, and then between two turns of the loop.
_FIRST_SLICE = 0.5
_LATER_SLICE = 0.005


class SavedFlows:
    """The journal of a relay's flows. It has one entry for each, so the limits on flows also bound the file."""

    def __init__(self, loop: EventLoop, run_dir: str) -> None:
        self._loop = loop
        self._journal = Journal(f"{run_dir}/state/relay-conversations")
        self.close = self._journal.close
        #: The keys of the previous process's conversations that have been neither reopened nor given up.
        self._inherited: set[bytes] = set()

    def __len__(self) -> int:
        return len(self._journal)

    def save(self, flow: UdpFlow, origin: bytes, program: int, key: bytes, port: int, details: Any) -> None:
        """Save a new flow of a program. `key` is that of its first datagram, whose receiver sees the source `port`."""
        flow.saved_as = origin + program.to_bytes(8) + key
        self._inherited.discard(flow.saved_as)
        self._journal.put(flow.saved_as, (port, details))

    def save_begun(self, program: RelayProgram, key: bytes, hop: Hop) -> None:
        """Save a conversation for the next relay process, if this program has begun it and was not denied."""
        to = hop.to
        if hop.flow.owner != program.id or hop.flow.saved_as or isinstance(to, Reason):
            return
        if isinstance(to, OutsidePeer):
            port = to.egress_socket.host_port
        elif isinstance(to, RemotePeer):
            port = to.source_port
        else:
            port = hop.rewrite.source_port if hop.rewrite else 0
        # The DNS names that have allowed it are saved too, as their grants may be evicted while it is open.
        server = hop.flow.parties and hop.flow.parties.server
        names = server.domains if isinstance(server, Party) else ()
        self.save(hop.flow, BY_PROGRAM, program.id, key, port, (key, names) if names else key)

    def forget(self, flow: UdpFlow) -> None:
        self._journal.remove(flow.saved_as)
        flow.saved_as = b""

    def resume(self, flows: FlowTable, reopen: Callable[[bytes, int, Any], None], on_done: Callable[[], None]) -> None:
        """Call `reopen` with the origin, program and details of each saved conversation, and then `on_done`."""
        # Programs' own conversations come first: those of other hosts can be far more, and mostly have ended.
        pending = deque(sorted(self._journal.items(), key=lambda item: item[0][:1] != BY_PROGRAM))
        self._inherited = {key for key, _ in pending}
        flows.previous_ports = {(int.from_bytes(key[1:9]), key[9:]): value[0] for key, value in pending}

        def run_slice(seconds: float = _LATER_SLICE) -> None:
            deadline = time.monotonic() + seconds
            while pending and time.monotonic() < deadline:
                key, (_, details, *_) = pending.popleft()
                if key in self._inherited:
                    self._journal.remove(key)  # first, so that one that crashes the relay is not tried again
                    reopen(key[:1], int.from_bytes(key[1:9]), details)
            if pending:
                self._loop.call_later(0, run_slice)
            else:
                self._inherited = set()
                flows.previous_ports = {}
                on_done()

        run_slice(_FIRST_SLICE)
