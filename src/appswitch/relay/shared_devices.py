"""Tracks the programs that share one network namespace, and so one device: a container, its execs and its pod.

They have the same identity. The relay serves the namespace as the oldest, its *owner*. The others wait to succeed it.
"""

from appswitch.relay.program import RelayProgram


class SharedDevices:
    def __init__(self) -> None:
        #: All programs by id, and the programs of each namespace with its owner first.
        self._programs: dict[int, RelayProgram] = {}
        self._members: dict[bytes | int, list[RelayProgram]] = {}

    def get(self, program_id: int) -> RelayProgram | None:
        return self._programs.get(program_id)

    def owner_for(self, program_id: int) -> RelayProgram | None:
        """Return the program as which this one is served. That is usually the same."""
        program = self._programs.get(program_id)
        return None if program is None else self._members[program.namespace][0]

    def is_in_use(self, namespace: bytes | int) -> bool:
        return namespace in self._members

    def is_alone(self, program: RelayProgram) -> bool:
        return self._members.get(program.namespace) == [program]

    def owners_last(self) -> list[RelayProgram]:
        """Return all programs, in an order in which no removal passes a device to another program."""
        return [program for members in self._members.values() for program in reversed(members)]

    def add(self, program: RelayProgram) -> bool:
        """Add a program, and return whether it owns its namespace."""
        self._programs[program.id] = program
        members = self._members.setdefault(program.namespace, [])
        members.append(program)
        return len(members) == 1

    def remove(self, program: RelayProgram) -> RelayProgram | None:
        """Remove a program. If it was an owner, return its successor, if any."""
        del self._programs[program.id]
        members = self._members[program.namespace]
        was_owner = members[0] is program
        members.remove(program)
        if not members:
            del self._members[program.namespace]
        elif was_owner:
            return members[0]
        return None
