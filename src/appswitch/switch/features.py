"""The places at which features attach to a switch. `appswitch.assembly` fills them in."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from appswitch.trap.extension import NewExtension


@dataclass(frozen=True, slots=True)
class Features:
    """What a switch runs beyond its core. With the defaults, it is the paper's design alone."""

    #: The extensions of each worker, and of the standby process.
    worker: Sequence[NewExtension] = ()
