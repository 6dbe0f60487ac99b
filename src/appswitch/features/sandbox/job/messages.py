"""What the outer process and the init send each other, through a pipe in each direction."""

import struct
from typing import NamedTuple

#: To the init: a signal, whether it is for the command's whole group, and whether that group gets the terminal first.
REQUEST = struct.Struct("=B??")
#: From the init: a status of wait(2) for the command, and whether the init remains after the command's exit.
REPORT = struct.Struct("=i?")


class JobDescriptors(NamedTuple):
    """One side's descriptors. `terminal` is the caller's controlling terminal, or -1."""

    requests: int
    reports: int
    signals: int
    terminal: int
