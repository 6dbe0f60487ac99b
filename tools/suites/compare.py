"""Compares a module's native and AppSwitch outcomes, and reruns unexpected differences on both sides."""

from collections.abc import Callable, Collection, Sequence

from .exceptions import reasons
from .lanes import NATIVE, Lane, Place
from .outcomes import ABSENT, Outcomes, differences
from .verdicts import Judged, judge

RERUNS = 3

Rerun = Callable[[Sequence[str]], Outcomes]


def beside_native[L](
    lane: L,
    module: str,
    natively: Outcomes,
    switched: Outcomes,
    known: Collection[str],
    rerun_natively: Rerun,
    rerun_switched: Rerun,
) -> Judged[L]:
    """Judge the outcomes of one lane. Tests that differ and are not `known` are rerun."""
    unlisted = sorted(differences(natively, switched).keys() - known)
    natively_again = [rerun_natively(unlisted) for _ in range(RERUNS if unlisted else 0)]
    switched_again: list[Outcomes] = []
    while unlisted and len(switched_again) < RERUNS:
        switched_again.append(rerun_switched(unlisted))
        # A second failure settles it, and a test that hangs is expensive to repeat.
        unlisted = [name for name in unlisted if switched_again[-1].get(name, ABSENT).passed]
    return judge(lane, module, natively, switched, known, natively_again, switched_again)


def beside(place: Place, module: str, transport: str, natively: Outcomes, switched: Outcomes) -> Judged[Lane]:
    """Judge the outcomes of one of CPython's modules."""
    return beside_native(
        Lane(place.mode, transport),
        module,
        natively,
        switched,
        reasons(transport),
        lambda tests: place.again(module, tests, NATIVE),
        lambda tests: place.again(module, tests, transport),
    )
