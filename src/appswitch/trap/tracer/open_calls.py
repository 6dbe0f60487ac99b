"""Tracks a tracer's unanswered calls, and publishes their ids in memory that it shares with the worker."""

from __future__ import annotations

import itertools
import mmap

from appswitch.channel.tracer_protocol import SLOTS
from appswitch.trap.tracer.held_call import HeldCall


class OpenCalls:
    """The unanswered calls. A worker treats a call as pending while its id is in its slot of the shared memory."""

    def __init__(self) -> None:
        self.by_thread: dict[int, HeldCall] = {}
        self.by_id: dict[int, HeldCall] = {}
        self._slots = memoryview(mmap.mmap(-1, 8 * SLOTS)).cast("Q")
        self._free: list[int] = []
        self._serials = itertools.count(1)

    def add(self, call: HeldCall) -> bool:
        """Assign a call a new id. Returns False if no slot is free."""
        slot = self._free.pop() if self._free else len(self.by_id)
        if slot >= SLOTS:
            return False
        call.id = self._slots[slot] = next(self._serials) * SLOTS + slot
        self.by_thread[call.tid] = self.by_id[call.id] = call
        return True

    def withdraw(self, call: HeldCall) -> None:
        """Clear a call's slot, so that the worker sees it as gone."""
        self._slots[call.id % SLOTS] = 0

    def remove(self, call: HeldCall) -> None:
        if self.by_id.pop(call.id, None) is not None:
            del self.by_thread[call.tid]
            self.withdraw(call)
            self._free.append(call.id % SLOTS)

    def share(self, file: int) -> None:
        """Switch to a new worker's memory. All calls get new ids, which invalidates those of the previous worker."""
        calls = list(self.by_id.values())
        for call in calls:
            self.remove(call)
        self._slots = memoryview(mmap.mmap(file, 8 * SLOTS)).cast("Q")
        for call in calls:
            self.add(call)
