"""Decides what a request of `app up` or `app restart` means for each instance. This module does no I/O.

If `app restart` names parts, the others keep running, even if their entry, their variables or their release has
changed. Only a changed step that is needed runs too.

After a halted deploy, `app up` replaces only the failed and the outdated instances. `app restart` begins with those and
then replaces the others too, because it cannot know whether a fix has changed their code.
"""

from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple

from appswitch.app import status
from appswitch.app.file.document import ONCE
from appswitch.app.plan import Plan, needed
from appswitch.app.runner.instance import InstanceUpdate, PartInstance


class DeployRequest(NamedTuple):
    """A request to run the parts in `start` as `plan` describes them, and to replace those in `restart` in any case."""

    plan: Plan
    start: Collection[str]
    restart: Collection[str]
    shell: Mapping[str, str] | None  # the command's variables, or None to keep those of each instance
    numbers: Mapping[str, Collection[int]] = {}  # for the parts of which only some instances were named
    all_at_once: bool = False
    spares_others: bool = False  # a running part that is not in `restart` stays, even if it is outdated

    def covers(self, key: str, number: int) -> bool:
        return key in self.start and (key not in self.numbers or number in self.numbers[key])

    def spares(self, instance: PartInstance) -> bool:
        """Return whether an instance stays because it was not named. A changed step runs anyway: it stops nothing."""
        return self.spares_others and instance.part.key not in self.restart and instance.part.kind != ONCE


def update_for(instance: PartInstance, request: DeployRequest) -> InstanceUpdate | None:
    """Return what an instance should become, or None if it is up to date."""
    key, earlier = instance.part.key, instance.update
    part = request.plan.parts.get(key)
    shell = (earlier or instance).shell if request.shell is None else request.shell
    if part is None or instance.number > part.instances:
        return InstanceUpdate(None, shell, None)
    is_named = key in request.restart and request.covers(key, instance.number)
    is_broken = (instance.is_on_trial and not instance.is_healthy) or instance.status().has_failed
    is_retried = is_broken and not request.restart and part.kind != ONCE
    is_edited = not instance.part.runs_like(part)
    is_forced = ((is_named or is_retried) and not is_edited) or bool(earlier and earlier.is_forced)
    return InstanceUpdate(part, shell, request.plan.sandbox, is_forced) if is_edited or is_forced else None


def replaces(request: DeployRequest, instance: PartInstance) -> bool:
    """Return whether a request replaces or removes an instance. Restarting one part continues no other's restart."""
    key = instance.part.key
    if not instance.is_in_use or (update := update_for(instance, request)) is None:
        return False
    if key not in request.plan.parts:
        return True
    if request.spares(instance):
        return False
    is_edited = update.part is None or not instance.part.runs_like(update.part)
    return request.covers(key, instance.number) and (is_edited or key in request.restart or not request.restart)


def disturbed_step(request: DeployRequest, instances: Iterable[PartInstance]) -> str | None:
    """Return the key of a running step that the request would stop, or would deprive of a part that it needs."""
    instances = list(instances)
    graph = {instance.part.key: instance.part.needs for instance in instances}
    replaced = {instance.part.key for instance in instances if replaces(request, instance)}
    running = (each.part.key for each in instances if each.part.kind == ONCE and each.state == status.STARTING)
    return next((key for key in running if replaced & {key, *needed(graph, [key])}), None)
