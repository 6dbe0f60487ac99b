"""Who attends to what happens to a worker's listeners (worker.Reactions)."""

from __future__ import annotations

from appswitch.trap.arrivals import Arrivals
from appswitch.trap.calls import accept
from appswitch.trap.published_arrivals import PublishedPorts


class ListenerReactions:
    """Those of one worker."""

    def __init__(self) -> None:
        self.arrivals, self.published = Arrivals(), PublishedPorts()
        self.queue_ready = accept.resume
        self.real_port_ready = self.arrivals.take
        self.row_changed = self.published.changed
        self.note_late = accept.announced_late
