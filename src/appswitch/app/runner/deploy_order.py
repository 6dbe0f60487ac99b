"""Decides which instances a deploy replaces next. This module does no I/O.

The `once` steps come first, with the parts that they need, so that a failed step has touched nothing else. Each other
part follows the parts that it needs. Its instances are replaced one at a time, unless that would keep nothing serving.

If `instances` was lowered, the surplus instances stop last.
"""

from collections.abc import Sequence, Set
from typing import NamedTuple


class InstanceFacts(NamedTuple):
    """What a deploy knows about one instance."""

    number: int
    is_serving: bool  # it is ready and healthy, and is not drained
    is_queued: bool = False  # it is still to be replaced or removed
    is_surplus: bool = False  # it is to be removed
    was_outdated: bool = False  # an earlier deploy did not get to it


class PartFacts(NamedTuple):
    """What a deploy knows about one part."""

    key: str
    instances: Sequence[InstanceFacts]
    needs: Set[str] = frozenset()  # its direct and indirect dependencies
    unready_needs: Set[str] = frozenset()
    is_step: bool = False
    is_awaited: bool = False  # the deploy waits for one of its instances to become ready
    is_new: bool = False  # none of its instances has been started yet
    is_removed: bool = False  # the file no longer has it
    listens: bool = True
    runs_elsewhere: bool = False  # another host has an instance that may get connections
    all_at_once: bool = False  # --all-at-once was given

    @property
    def queued(self) -> list[InstanceFacts]:
        return [instance for instance in self.instances if instance.is_queued]


class Replacement(NamedTuple):
    """The instances of the part `key` to replace or remove now. If it `is_rolling`, others serve meanwhile."""

    key: str
    numbers: list[int]
    is_rolling: bool = False


def due(parts: Sequence[PartFacts]) -> list[Replacement]:
    """Return what to replace now. `parts` is in the order of their dependencies."""
    unfinished = {part.key for part in parts if part.queued or part.is_awaited}
    needed = {key for part in parts if part.queued for key in part.needs}
    steps = [part for part in parts if part.is_step and part.key in unfinished and part.key in needed]
    before_steps = {key for step in steps for key in step.needs}
    # A new part starts only after the removed ones have stopped, because it may be one of them under another name.
    steps_need_room = any(part.is_new and part.key in before_steps for part in parts)
    # The parts that go down entirely. Their dependents can stop with them, which they then do first.
    going_down: set[str] = set()
    replacements = []
    for part in (each for each in parts if each.queued):
        whole = Replacement(part.key, [instance.number for instance in part.queued])
        loses_need = not going_down.isdisjoint(part.needs)
        if part.is_removed:
            if steps_need_room or not any(step.key in part.needs for step in steps):
                replacements.append(whole)
        elif ((part.needs & unfinished) | part.unready_needs) - going_down:
            continue
        elif part.is_step:
            replacements.append(whole)
        elif steps and part.key not in before_steps and not loses_need:
            continue
        elif not _can_roll(part) or (loses_need and not part.listens):
            replacements.append(whole)
            going_down.add(part.key)
        elif not loses_need and not part.is_awaited:
            replacements.append(_next_of(part))
    return replacements


def _can_roll(part: PartFacts) -> bool:
    has_others = len(part.instances) > 1 or part.runs_elsewhere
    return has_others and not part.all_at_once and any(instance.is_serving for instance in part.instances)


def _next_of(part: PartFacts) -> Replacement:
    """Choose the instance that is missed least. Surplus instances serve until all others have been replaced."""
    if kept := [instance for instance in part.queued if not instance.is_surplus]:
        first = min(kept, key=lambda instance: (instance.is_serving, not instance.was_outdated, instance.number))
        return Replacement(part.key, [first.number], is_rolling=True)
    return Replacement(part.key, [instance.number for instance in part.queued])
