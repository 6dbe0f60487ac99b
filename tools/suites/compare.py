"""Compares a module's native and AppSwitch outcomes, and reruns unexpected differences on both sides."""

from __future__ import annotations

from .exceptions import reasons
from .lanes import NATIVE, Lane, Place
from .outcomes import Outcomes, differences
from .verdicts import Judged, judge

RERUNS = 3


def beside(place: Place, module: str, transport: str, natively: Outcomes, switched: Outcomes) -> Judged:
    different = differences(natively, switched)
    unlisted = sorted(different.keys() - reasons(transport).keys())
    rounds = RERUNS if unlisted else 0
    return judge(
        Lane(place.mode, transport),
        module,
        natively,
        switched,
        different,
        [place.again(module, unlisted, NATIVE) for _ in range(rounds)],
        [place.again(module, unlisted, transport) for _ in range(rounds)],
    )
