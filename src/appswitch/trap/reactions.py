"""Connects a worker's events to their handlers in the higher layers, which `worker` cannot import."""

from __future__ import annotations

from appswitch.trap.calls import accept
from appswitch.trap.inbound.arrivals import Arrivals
from appswitch.trap.inbound.published_arrivals import PublishedPorts
from appswitch.trap.transports import remote


class ListenerReactions:
    """Implements `worker.Reactions` for one worker."""

    def __init__(self) -> None:
        self.arrivals, self.published = Arrivals(), PublishedPorts()
        self.queue_ready = accept.resume
        self.real_port_acceptor = self.arrivals.new_acceptor
        self.row_changed = self.published.changed
        self.on_late_note = accept.await_late_note
        self.handshake_escalated = remote.take_over
