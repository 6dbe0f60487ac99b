"""The gateway's event loop, which survives an exception in a callback so that other connections continue."""

from __future__ import annotations

import logging
from collections.abc import Callable

from appswitch.linux.event_loop import EventLoop
from appswitch.table.counters import Counters

log = logging.getLogger("appswitch.gateway")


class GatewayLoop(EventLoop):
    def __init__(self, counters: Counters) -> None:
        super().__init__()
        self._counters = counters

    def call(self, function: Callable[..., object], *args: int) -> None:
        try:
            function(*args)
        except Exception:
            self._counters.add("faults")
            log.exception("error in the gateway; continuing")
