"""Records the descriptors that a worker installs for trapped calls, in a file that outlives it (`new_descriptors`)."""

import mmap
import struct
from typing import Final

from appswitch.linux.storage import reserve
from appswitch.linux.syscalls.seccomp import Call

#: The call's id, the socket's SO_COOKIE, the thread and the program, as in native/core/seccomp/answers.c.
_RECORD = struct.Struct("=QQQQ")
#: A call's id selects its record. None is ever cleared, because the kernel knows which calls are still unanswered.
_RECORDS = 128
_NO_CALL = Call._make([0] * len(Call._fields))


class PendingInstalls:
    """The latest installations of this worker, and those of its predecessor whose programs are not recovered yet."""

    def __init__(self, path: str) -> None:
        reserve(path, _RECORDS * _RECORD.size)
        with open(path, "r+b") as file:
            self._map: Final = mmap.mmap(file.fileno(), _RECORDS * _RECORD.size)
        self._left_over: dict[int, list[tuple[Call, int]]] = {}
        for call_id, cookie, tid, program in _RECORD.iter_unpack(self._map):
            if tid:
                self._left_over.setdefault(program, []).append((_NO_CALL._replace(id=call_id, tid=tid), cookie))

    def add(self, program: int, call: Call, cookie: int) -> None:
        _RECORD.pack_into(self._map, call.id % _RECORDS * _RECORD.size, call.id, cookie, call.tid, program)

    def take_left_over(self, program: int) -> list[tuple[Call, int]]:
        """Return a program's calls that the previous worker may not have answered, each with the socket's cookie."""
        return self._left_over.pop(program, [])
