"""The calls that wait for an answer, and the shared memory in which a worker sees that they do."""

from __future__ import annotations

import itertools
import mmap

from appswitch.channel.tracer_protocol import SLOTS
from appswitch.trap.tracer.held_call import HeldCall


class OpenCalls:
    def __init__(self) -> None:
        self.by_thread: dict[int, HeldCall] = {}
        self.by_id: dict[int, HeldCall] = {}
        self._slots = memoryview(mmap.mmap(-1, 8 * SLOTS)).cast("Q")
        self._free: list[int] = []
        self._serials = itertools.count(1)

    def add(self, call: HeldCall) -> bool:
        """Give it a new id. Returns False if there is no slot."""
        slot = self._free.pop() if self._free else len(self.by_id)
        if slot >= SLOTS:
            return False
        call.id = self._slots[slot] = next(self._serials) * SLOTS + slot
        self.by_thread[call.tid] = self.by_id[call.id] = call
        return True

    def withdraw(self, call: HeldCall) -> None:
        """From now on a worker sees it as gone."""
        self._slots[call.id % SLOTS] = 0

    def remove(self, call: HeldCall) -> None:
        if self.by_id.pop(call.id, None) is not None:
            del self.by_thread[call.tid]
            self.withdraw(call)
            self._free.append(call.id % SLOTS)

    def share(self, file: int) -> None:
        """Move to a new worker's memory. All calls get new ids, so what was sent to its predecessor is void."""
        calls = list(self.by_id.values())
        for call in calls:
            self.remove(call)
        self._slots = memoryview(mmap.mmap(file, 8 * SLOTS)).cast("Q")
        for call in calls:
            self.add(call)
