"""Carries out a *deploy*: replaces the instances that a request has made outdated, and halts at the first failure.

`updates.py` decides which instances those are, and `deploy_order.py` when each is due. To replace an instance, this
module has it stopped, and puts a waiting one in its place, which the runner starts once the old process is gone. A
deploy belongs to the runner, so it continues if its command is killed.

Without a health check, a deploy only checks that the first new instance stays up for 2 s. If the file names no port
either, a new instance must listen on as many ports as the others, or after 15 s on at least one.
"""

import time
from collections.abc import Callable, Collection, Iterator
from typing import NamedTuple

from appswitch.app import status
from appswitch.app.file.document import ONCE, format_names
from appswitch.app.parts.readiness import Observation
from appswitch.app.plan import Part, Plan, needed
from appswitch.app.runner import dependencies, deploy_order, updates
from appswitch.app.runner.dependencies import WaitReason
from appswitch.app.runner.deploy_order import InstanceFacts, PartFacts
from appswitch.app.runner.instance import PartInstance
from appswitch.app.runner.stopper import Stopper
from appswitch.app.runner.updates import DeployRequest
from appswitch.app.status import DeployStatus
from appswitch.model.states import OPEN

#: Seconds for which a part's first new instance must stay ready, unless its health check has shown that it answers.
#: Servers such as gunicorn listen first, and then exit if the application cannot be loaded.
_TRIAL_TIME = 2.0


class _Queued(NamedTuple):
    all_at_once: bool
    was_outdated: bool


class Deploy:
    """The deploys of one runner. `instances` is the runner's own table, by key and in the order of the dependencies.

    `report` logs a message; it takes a part's key, an instance's name and the text.
    """

    def __init__(
        self,
        plan: Plan,
        instances: dict[str, list[PartInstance]],
        stopper: Stopper,
        report: Callable[[str, str, str], None],
    ) -> None:
        self._plan = plan
        self._instances = instances
        self._stopper = stopper
        self._report = report
        self._queue: dict[PartInstance, _Queued] = {}
        #: The requested instances that are up to date, each with its number of failures when it was added.
        self._watched: dict[PartInstance, int] = {}
        #: Maps each new instance to the one that it replaces.
        self._predecessors: dict[PartInstance, PartInstance] = {}
        #: What was last reported about each part that waits for a part which does not run here.
        self._absent_needs: dict[str, str] = {}
        self._replaced_count = 0
        self._halt_reason = ""
        self._failed_name = ""
        self.is_active = False

    def begin(self, request: DeployRequest) -> None:
        """Queue the instances that a request replaces, and add the missing ones. An unfinished deploy is continued."""
        plan = self._plan = request.plan
        removed = [key for key in self._instances if key not in plan.parts]
        for key in (*removed, *request.start):
            for instance in self._instances.get(key, ()):
                self._review(instance, request)
            self._instances[key] = self._completed(key, request)
        for key in (*removed, *plan.parts):  # restores the order
            if instances := self._instances.pop(key, None):
                self._instances[key] = instances
        for instance in self._all_instances():
            if request.covers(instance.part.key, instance.number) and instance not in self._queue:
                self._watched[instance] = instance.failures
        self._forget(set(self._watched) - set(self._all_instances()))
        self._halt_reason = self._failed_name = ""
        self.is_active |= bool(self._queue)
        if not self.is_active:
            self._end()

    def advance(self, observation: Observation, wait_for: Callable[[Part], WaitReason | None]) -> bool:
        """Halt, finish, or replace what is due. Return whether anything was replaced.

        `wait_for` returns why a part could not start now.
        """
        for instance in self._watched:
            if reason := self._failure_of(instance):
                self.halt(reason, instance)
                return False
        parts = [self._facts(key, observation, wait_for) for key in self._instances]
        unfinished = {part.key for part in parts if part.queued or part.is_awaited}
        for part in parts:
            if needs := sorted(part.unready_needs - unfinished):
                wait = wait_for(self._plan.parts[part.key]._replace(needs=needs))
                if wait and wait.state == status.BLOCKED:
                    self.halt(f"{part.key} cannot start: {wait.detail}")
                    return False
                self._note_wait(part.key, wait, observation)
            else:
                self._absent_needs.pop(part.key, None)
        replacements = deploy_order.due(parts)
        for key, numbers, is_rolling in replacements:
            for instance in [each for each in self._instances[key] if each.number in numbers]:
                self._replace(instance, is_rolling=is_rolling)
        if not self._queue and not any(self._is_awaited(each.part.key) for each in self._predecessors):
            for instance in self._watched:
                instance.is_on_trial = False
            self._end()
        return bool(replacements)

    def halt(self, reason: str, failed: PartInstance | None = None) -> None:
        """Replace no further instance. Those that were taken down in reliance on the `failed` one come back."""
        if not self.is_active:
            return
        if failed:
            self._failed_name = failed.name
            for new, old in self._predecessors.items():
                is_sibling = new.is_on_trial and new.part.key == failed.part.key
                is_unstarted = new.state in (status.WAITING, status.BLOCKED) and not new.failures
                if is_unstarted and (is_sibling or failed.part.key in self._needs_of(new.part.key)):
                    self._restore(old, new)
        self._halt_reason = reason
        for instance in self._watched:
            if instance.child and not instance.is_healthy:
                instance.last_lines = instance.child.screen.last_lines()
        for key, instances in self._instances.items():
            if names := [instance.name for instance in instances if instance.update]:
                self._report(key, key, f"not replacing {format_names(names)}, because {reason}")
        self._end()

    def on_stop(self, keys: Collection[str]) -> None:
        """Give up on parts that a command stops, and halt if the remaining work needs one of them."""
        self._forget([instance for instance in self._all_instances() if instance.part.key in keys])
        if missing := [key for key in keys if self._is_needed(key)]:
            self.halt(f"{missing[0]} was stopped")
        elif not self._queue and not self._predecessors:
            self._end()

    def wait_before_start(self, instance: PartInstance) -> WaitReason | None:
        """Return why an added instance must not start yet: it would meet a part that is about to be stopped."""
        key = instance.part.key
        if instance.is_returning or self.is_successor(instance):
            return None
        queued = {each.part.key for each in self._queue}
        if queued and (needs := sorted(queued & self._needs_of(key))):
            return WaitReason(status.WAITING, f"for the restart of {format_names(needs)}")
        removed = [other for other in self._instances if other not in self._plan.parts]
        if not removed or not self._is_new(key):
            return None
        if self.is_active:
            return WaitReason(status.WAITING, f"for {format_names(removed)} to stop")
        return WaitReason(status.BLOCKED, f"the halted deploy has not removed {format_names(removed)}")

    def is_successor(self, instance: PartInstance) -> bool:
        return instance in self._predecessors

    @property
    def predecessors(self) -> list[PartInstance]:
        """The replaced instances, which a failure may bring back."""
        return list(self._predecessors.values())

    @property
    def needs_another_command(self) -> bool:
        """Whether it waits for a part that no command has started."""
        return bool(self._absent_needs)

    def status(self) -> DeployStatus:
        keys = {instance.part.key for instance in (*self._queue, *self._predecessors)}
        return DeployStatus(
            keys=sorted(keys),
            stopping=sorted({stop.key for stop in self._stopper.stops.values() if not stop.is_cleanup}),
            is_on_trial=any(map(self._is_in_trial_time, keys)),
            replaced=self._replaced_count,
            halt_reason=self._halt_reason,
            failed=self._failed_name,
        )

    # taking a request -------------------------------------------------------------------------------

    def _review(self, instance: PartInstance, request: DeployRequest) -> None:
        """Note whether an instance is outdated, and queue it if this request replaces it."""
        is_replaced = updates.replaces(request, instance)
        update = updates.update_for(instance, request) if instance.is_in_use else None
        if is_replaced:
            self._forget([instance])
            self._queue[instance] = _Queued(request.all_at_once, was_outdated=instance.update is not None)
        elif update is None:
            self._queue.pop(instance, None)
        instance.update = update
        instance.restart_at = 0.0
        if (part := request.plan.parts.get(instance.part.key)) is None:
            return
        count = part.instances if instance.number <= part.instances else instance.part.instances  # gives it its name
        own = instance.part if update else part
        instance.part = own._replace(instances=count, stop_timeout=part.stop_timeout, is_needed=part.is_needed)

    def _completed(self, key: str, request: DeployRequest) -> list[PartInstance]:
        """Return a part's instances, with new ones in the place of those requested ones that do not run."""
        existing = {instance.number: instance for instance in self._instances.get(key, ())}
        instances = {number: instance for number, instance in existing.items() if instance.is_in_use}
        if (part := request.plan.parts.get(key)) is None:
            return list(instances.values())
        for number in set(range(1, part.instances + 1)) - instances.keys():
            if request.covers(key, number):
                shell = request.shell
                if shell is None:
                    shell = (existing.get(number) or self._instances[key][0]).shell
                is_on_trial = any(each in self._queue for each in existing.values())
                instances[number] = PartInstance(part, number, shell, request.plan.sandbox, is_on_trial=is_on_trial)
            elif number in existing:
                instances[number] = existing[number]
        return [instances[number] for number in sorted(instances)]

    # judging the instances --------------------------------------------------------------------------

    def _failure_of(self, instance: PartInstance) -> str | None:
        """Return why the deploy must halt because of an instance that is up to date, or None."""
        part, row = instance.part, instance.status()
        is_relied_on = instance.is_on_trial or any(each in self._queue for each in self._instances[part.key])
        if is_relied_on and (instance.failures > self._watched[instance] or row.state == status.EXITED):
            return f"{row.name} has {'failed' if instance.failures else 'exited'}"
        if is_relied_on and row.state == status.READY and not instance.is_healthy:
            instance.is_on_trial = True
            return f"{row.name} is not healthy"
        if not row.has_failed and row.state not in (status.BLOCKED, status.STOPPED):
            return None
        dependents = (each.part for each in self._watched if part.key in each.part.needs and each.is_pending)
        if any(dependencies.is_optional(dependent, part) for dependent in dependents):
            return None
        if is_relied_on or self.is_successor(instance) or (part.kind == ONCE and self._is_needed(part.key)):
            return f"{row.name} has failed" if row.has_failed else f"{row.name} is {row.state}"
        return None

    def _facts(self, key: str, observation: Observation, wait_for: Callable[[Part], WaitReason | None]) -> PartFacts:
        instances = self._instances[key]
        part = self._plan.parts.get(key, instances[0].part)
        queued = [self._queue[instance] for instance in instances if instance in self._queue]
        listeners = [each for each in observation.listeners if each.label == part.label and each.is_server]
        drained = {each.program for each in listeners if not each.host and each.state not in OPEN}
        is_removed = key not in self._plan.parts
        needs_to_check = part.needs if queued and not is_removed else ()
        return PartFacts(
            key=key,
            instances=[
                InstanceFacts(
                    number=each.number,
                    is_serving=each.is_healthy and each.child is not None and each.child.program not in drained,
                    is_queued=each in self._queue,
                    is_surplus=each.number > part.instances,
                    was_outdated=each in self._queue and self._queue[each].was_outdated,
                )
                for each in instances
            ],
            needs=self._needs_of(key),
            unready_needs={need for need in needs_to_check if wait_for(part._replace(needs=[need]))},
            is_step=part.kind == ONCE,
            is_awaited=self._is_awaited(key),
            is_new=self._is_new(key),
            is_removed=is_removed,
            listens=bool(listeners),
            runs_elsewhere=any(each.host and each.state in OPEN for each in listeners),
            all_at_once=any(each.all_at_once for each in queued),
        )

    def _is_awaited(self, key: str) -> bool:
        is_starting = any(each.is_pending for each in self._instances[key] if each in self._watched)
        return is_starting or self._is_in_trial_time(key)

    def _is_in_trial_time(self, key: str) -> bool:
        ready_times = [
            each.ready_at
            for each in self._instances[key]
            if each in self._watched and each.is_on_trial and each.is_healthy and each.part.health in ("", "tcp")
        ]
        return bool(ready_times) and time.monotonic() < min(ready_times) + _TRIAL_TIME

    def _is_new(self, key: str) -> bool:
        return all(
            each.part.kind != ONCE
            and each.state in (status.WAITING, status.BLOCKED)
            and not (each.is_returning or self.is_successor(each))
            for each in self._instances[key]
        )

    def _is_needed(self, key: str) -> bool:
        """Return whether a part that is still to be replaced depends on the part `key`."""
        return any(key in self._needs_of(other) for other in {instance.part.key for instance in self._queue})

    def _needs_of(self, key: str) -> set[str]:
        return needed({key: self._instances[key][0].part.needs} | self._plan.graph, [key])

    def _all_instances(self) -> Iterator[PartInstance]:
        return (instance for instances in self._instances.values() for instance in instances)

    # acting -----------------------------------------------------------------------------------------

    def _replace(self, old: PartInstance, *, is_rolling: bool) -> None:
        assert old.update is not None
        key = old.part.key
        instances = self._instances[key]
        del self._queue[old]
        self._replaced_count += 1
        self._stopper.add(old, is_announced=is_rolling)
        if old.update.part is None:
            instances.remove(old)
            if not instances:
                del self._instances[key]
            return
        new = PartInstance(old.update.part, old.number, old.update.shell, old.update.sandbox, is_on_trial=is_rolling)
        instances[instances.index(old)] = new
        self._predecessors[new] = old
        self._watched[new] = 0

    def _restore(self, old: PartInstance, new: PartInstance) -> None:
        """Put a replaced instance back if it was ready. If it has been signalled already, it is started again."""
        if old.state != status.READY or old.child is None:
            return
        if not self._stopper.cancel(old.child):
            old.child = None
            old.state = status.WAITING
        instances = self._instances[old.part.key]
        instances[instances.index(new)] = old

    def _note_wait(self, key: str, wait: WaitReason | None, observation: Observation) -> None:
        """Report once that a part is not replaced yet, because it needs one that does not run here."""
        if wait is None or not wait.absent:
            self._absent_needs.pop(key, None)
        elif self._absent_needs.get(key) != wait.detail:
            self._absent_needs[key] = wait.detail
            self._report(key, key, f"waiting {wait.detail}")
            self._report(key, key, dependencies.advice(wait.absent, distributed=observation.cluster))

    def _forget(self, instances: Collection[PartInstance]) -> None:
        for instance in instances:
            self._queue.pop(instance, None)
            self._watched.pop(instance, None)
            self._predecessors.pop(instance, None)

    def _end(self) -> None:
        self._forget([*self._queue, *self._watched])
        self._absent_needs.clear()
        self.is_active = False
