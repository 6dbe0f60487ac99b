"""`run --forward`: decides which program gets a port of the machine's localhost.

Each user has a separate view of a port. The user's applications come first (`focus.py`). Among the user's programs, the
first to listen keeps the port for as long as it listens.
"""

from collections.abc import Container, Iterable, Mapping

#: A user, and a port of the machine's localhost.
UserPort = tuple[int, int]
#: The number of the program that each is forwarded to.
Forwards = dict[UserPort, int]

TAKEN_BY_APPLICATION = "one of your applications has it"
TAKEN_BY_PROGRAM = "another of your programs has it"
NOT_FOR_PARTS = "--forward is not for the programs of an application: use `appswitch app focus`"


def assign(
    listeners: Iterable[tuple[UserPort, int]], previous: Mapping[UserPort, int], of_applications: Container[UserPort]
) -> Forwards:
    """Return who gets each port. `listeners` has the programs that want one, in the order in which they listened."""
    forwards: Forwards = {}
    for port, program in listeners:
        if port not in of_applications and (port not in forwards or previous.get(port) == program):
            forwards[port] = program
    return forwards


def notice(port: int, reason: str) -> str:
    """Return the sentence that tells a user why the machine's localhost does not lead to a listener."""
    return f"port {port} is not forwarded to this machine's localhost, because {reason}: listen on another port"
