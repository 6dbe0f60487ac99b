"""Records which options programs have set on their unconnected sockets, for the worker that replaces this one.

The sockets have the values themselves, but the kernel does not report which options were set. connect() and listen()
must copy exactly those to a socket's replacement.
"""

import struct
from collections.abc import Callable, Iterator, Mapping

from appswitch.linux.record_log import RecordLog, read_records
from appswitch.trap.program import TrappedProgram

#: The program's number, the socket's SO_COOKIE, and the option's level and name.
#: native/core/transports/touched.c writes it too.
_RECORD = struct.Struct("=IQii")


def read(path: str) -> Iterator[tuple[int, ...]]:
    """Yield the program, cookie, level and name of each record in a worker's log."""
    return map(_RECORD.unpack_from, read_records(path))


class TouchedLog:
    """Mirrors `touched` of the worker's `programs`. `is_running` returns whether a program's number is in use."""

    def __init__(self, path: str, programs: Mapping[int, TrappedProgram], is_running: Callable[[int], object]) -> None:
        self._programs = programs
        #: The previous worker's records of the programs that are not attached yet.
        self._inherited: dict[int, list[bytes]] = {}
        for record in read_records(path):
            self._inherited.setdefault(_RECORD.unpack_from(record)[0], []).append(record)
        self._inherited = {number: records for number, records in self._inherited.items() if is_running(number)}
        self._log = RecordLog(path, self._snapshot)

    def attach(self, program: TrappedProgram) -> None:
        """Restore what the previous worker knew of a program, and record its later options."""
        number = program.number
        append = self._log.append
        pack = _RECORD.pack
        for record in self._inherited.pop(number, ()):
            program.touch(*_RECORD.unpack_from(record)[1:])
        program.touched_log = self._log
        program.on_touch = lambda cookie, level, name: append(pack(number, cookie, level, name))

    def _snapshot(self) -> Iterator[bytes]:
        for records in self._inherited.values():
            yield from records
        for number, program in self._programs.items():
            for cookie, options in program.touched.items():
                for level, name in options:
                    yield _RECORD.pack(number, cookie, level, name)
