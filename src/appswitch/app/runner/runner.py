"""Keeps the parts of one copy in the state that was asked for. `reconcile` is called after every event."""

from __future__ import annotations

import resource
import time
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from functools import partial

from appswitch.app import readiness, status
from appswitch.app.command import run_command
from appswitch.app.file.document import AUTO, ONCE
from appswitch.app.logs import Line
from appswitch.app.plan import MANAGED_OPTION, Plan
from appswitch.app.process_tree import STEP_INTERVAL, STOP_TIMEOUT
from appswitch.app.readiness import FIRST_EPHEMERAL_PORT, Observation, Program
from appswitch.app.runner import rules
from appswitch.app.runner.child import Child
from appswitch.app.runner.instance import Instance
from appswitch.app.runner.markers import Markers
from appswitch.app.runner.stopper import Stop, Stopper
from appswitch.app.status import Status
from appswitch.control import client
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.control.requests import OpenPort
from appswitch.linux import program_processes
from appswitch.linux.event_loop import EventLoop

#: Programs that register with the switch at the same time.
_MAX_LAUNCHING = 16
#: Seconds after a start: until a part that is not ready is reported, and for which its ports are watched.
_REPORT_AFTER, _WATCH_TIME = 5.0, 30.0
_FILES_PER_INSTANCE = 5


class Runner:
    """`log` gets a part's key and its lines."""

    def __init__(self, loop: EventLoop, run_dir: RunDir, plan: Plan, log: Callable[[str, list[Line]], None]) -> None:
        self._loop, self._run_dir, self.plan, self._log = loop, run_dir, plan, log
        self._environment: Mapping[str, str] = {}
        self.distributed = False
        self._instances: dict[str, list[Instance]] = {}
        self.stopper = Stopper(run_dir, plan.digest, self._note)
        self._markers = Markers(loop, run_dir, plan.digest, self.stopper, self._note, self._touch)
        self._seen = Observation()
        self._changed_at = self._observe_at = 0.0
        self._waits_for_switch = self._is_switch_down = False
        self._warned: set[object] = set()
        #: Whether `reconcile` has work that no timer announces.
        self.is_dirty = False

    # requests ---------------------------------------------------------------------------------------

    def apply(self, plan: Plan, start: Collection[str], restart: Collection[str], env: Mapping[str, str]) -> None:
        """Start these parts, unless they run as the plan has them. Parts that it no longer has are stopped."""
        self._environment = env
        for key, instances in list(self._instances.items()):
            part, old = plan.parts.get(key), instances[0].part
            if part is None or key in restart or (key in start and not old.runs_like(part)):
                self.stop([key], STOP_TIMEOUT)
            if part is None:
                del self._instances[key]
        for key in start:
            part, instances = plan.parts[key], self._instances.get(key, [])
            for instance in instances[part.instances :]:
                self._stop(instance, STOP_TIMEOUT)
            kept = {one.number: one for one in instances if one.child or one.state == status.DONE}
            self._instances[key] = [
                kept.get(number) or Instance(part, number) for number in range(1, part.instances + 1)
            ]
            for instance in self._instances[key]:
                instance.part = part
        self.plan = plan
        self._instances = {key: self._instances[key] for key in plan.parts if key in self._instances}
        self._warned = set()
        self._observe()
        self._markers.retry([program.pid for program in self._seen.programs])
        self._raise_file_limit()
        self._touch()

    def stop(self, keys: Collection[str] | None, timeout: float) -> None:
        """None means all parts."""
        for instance in self._all():
            if keys is None or instance.part.key in keys:
                self._stop(instance, timeout)
        self.stopper.limit(timeout)
        self._touch()

    def finish(self) -> None:
        """End the markers, when nothing else is left."""
        self._markers.update({}, {})
        while self.stopper.stops:
            self.stopper.step({})
            time.sleep(STEP_INTERVAL)

    def rows(self) -> list[Status]:
        stopping = {stop.name: child for child, stop in self.stopper.stops.items()}
        return [instance.status(stopping.get(instance.name)) for instance in self._all()]

    @property
    def is_active(self) -> bool:
        pending = any(one.child or one.state in (status.WAITING, status.RESTARTING) for one in self._all())
        return pending or bool(self.stopper.stops) or (self.distributed and bool(self._markers.running))

    # the cycle --------------------------------------------------------------------------------------

    def reconcile(self) -> float | None:
        """Returns the seconds until it must be called again, even without an event."""
        self.is_dirty = False
        exited = [one for one in self._all() if one.child and one.child.code is not None]
        if exited or (self._must_observe() and time.monotonic() >= self._observe_at):
            self._observe()
        for instance in exited:
            self._after_exit(instance)
        self.stopper.step(self.plan.graph)
        self._start_due()
        self._markers.update(self._wanted_markers(), self._environment)
        deadlines = [one.restart_at for one in self._all() if one.state == status.RESTARTING]
        deadlines += [self._observe_at] if self._must_observe() else []
        deadlines += [time.monotonic() + STEP_INTERVAL] if self.stopper.stops else []
        return max(0.0, min(deadlines) - time.monotonic()) if deadlines else None

    def _all(self) -> list[Instance]:
        return [instance for instances in self._instances.values() for instance in instances]

    def _touch(self) -> None:
        self.is_dirty, self._changed_at = True, time.monotonic()
        self._observe_at = min(self._observe_at, self._changed_at + rules.poll_interval(0))

    def _must_observe(self) -> bool:
        now = time.monotonic()
        return self._waits_for_switch or any(
            one.child and (one.state == status.STARTING or now - one.child.started < _WATCH_TIME) for one in self._all()
        )

    def _observe(self) -> None:
        try:
            self._seen = readiness.observe(self._run_dir, self.plan.digest, readiness.names_of(self.plan))
        except SwitchError as error:  # it may be restarting
            self._seen, self._is_switch_down = Observation(self._seen.cluster), True
            self._observe_at = time.monotonic() + rules.poll_interval(_WATCH_TIME)
            for instance in self._all():
                if instance.state == status.STARTING:
                    instance.detail = f"waiting for the switch ({error})"
            return
        self._is_switch_down = False
        programs = {program.pid: program for program in self._seen.own(self.plan.digest)}
        for instance in self._all():
            if (child := instance.child) and (program := programs.get(child.pid)):
                child.program = program.number
                if not child.tree.namespace:
                    child.tree.pin(program.namespace, [child.pid])
                if child.code is None:
                    self._follow(instance, child, program)
        self._warn_of_shared_ports()
        now, is_urgent = time.monotonic(), any(one.state == status.STARTING for one in self._all())
        elapsed = now - self._changed_at
        self._observe_at = now + (rules.poll_interval(elapsed) if is_urgent or self._waits_for_switch else 1.0)

    def _follow(self, instance: Instance, child: Child, program: Program) -> None:
        part = instance.part
        if part.opens_any:
            self._open_ports(instance, program)
        if instance.state != status.STARTING or part.kind == ONCE:
            return
        pending = readiness.pending(part, program, self._seen)
        if pending is None or (part.ready == AUTO and not part.health and self._has_settled(instance, child)):
            ports = sorted({each.port for each in self._seen.of(program) if readiness.serves(part, each)})
            where = ", ".join(instance.status().urls) or (ports and f"port {', '.join(map(str, ports))}")
            self._set(instance, status.READY, "", f"ready, at {where}" if where else "ready")
            self._warn_of_udp(instance, program)
            return
        instance.detail = f"waiting for it {pending}"
        if not instance.was_reported and time.monotonic() - child.started > _REPORT_AFTER:
            instance.was_reported = True
            hint = '; if it never does, set ready = "start"' if pending == "to listen" and part.is_needed else ""
            self._note(part.key, instance.name, f"still {instance.detail}{hint}")

    def _has_settled(self, instance: Instance, child: Child) -> bool:
        now = time.monotonic()
        activity = instance.activity or rules.Activity(now, now, now)
        if now - activity.sampled >= rules.SAMPLE_INTERVAL:
            tree = child.tree.members(program_processes.scan())
            activity = activity.after(now, sum(program_processes.cpu_ticks(process.pid) for process in tree))
        instance.activity = activity
        return activity.has_settled

    def _open_ports(self, instance: Instance, program: Program) -> None:
        """A Procfile does not say whether its server uses $PORT."""
        part = instance.part
        for port in sorted({each.port for each in self._seen.of(program) if each.protocol == "tcp"}):
            if port in instance.opened or (port >= FIRST_EPHEMERAL_PORT and str(port) != part.env.get("PORT")):
                continue
            try:
                client.request(self._run_dir, OpenPort(program=program.number, port=port))
            except client.Refused as refusal:
                instance.opened[port] = False
                self._note(part.key, instance.name, f"warning: port {port} is not open to browsers: {refusal}")
            except SwitchError:
                return  # tried again at the next observation
            else:
                instance.opened[port] = True
                if instance.state == status.READY:
                    self._note(part.key, instance.name, f"also at {instance.status().urls[-1]}")

    def _warn_of_shared_ports(self) -> None:
        for port, labels in rules.shared_ports(self._seen) - self._warned:
            self._warned.add((port, labels))
            if instance := next((one for one in self._all() if one.part.label in labels), None):
                text = f"warning: {' and '.join(labels)} listen on port {port}, so they share its connections"
                self._note(instance.part.key, instance.name, text)

    def _warn_of_udp(self, instance: Instance, program: Program) -> None:
        part = instance.part
        is_shared = sum(other.host == part.host for other in self.plan.parts.values()) > 1
        ports = {each.port for each in self._seen.of(program) if each.protocol == "udp"}
        if self.distributed and is_shared and ports and min(ports) < FIRST_EPHEMERAL_PORT:
            text = f"warning: parts on other hosts cannot reach its UDP port {min(ports)}: give it a name of its own"
            self._note(part.key, instance.name, text)

    # starting and stopping --------------------------------------------------------------------------

    def _start_due(self) -> None:
        now, self._waits_for_switch = time.monotonic(), False
        busy = {stop.key for stop in self.stopper.stops.values()}
        launching = sum(bool(one.child and one.child.program is None) for one in self._all())
        local: dict[str, list[Status]] = {}
        for key, instances in self._instances.items():  # in the plan's order: what a part needs comes before it
            for instance in instances:
                if instance.state == status.RESTARTING and now >= instance.restart_at:
                    instance.state = status.WAITING
                if instance.state not in (status.WAITING, status.BLOCKED):
                    continue
                part = instance.part._replace(needs=[need for need in instance.part.needs if need in self.plan.parts])
                if key in busy:
                    instance.state = status.WAITING
                elif wait := rules.wait_for_needs(part, self.plan.parts, local, self._seen):
                    self._waits_for_switch |= wait.is_remote
                    text = f"waiting {wait.detail}" if wait.state == status.WAITING else f"not started: {wait.detail}"
                    self._set(instance, wait.state, wait.detail, text)
                elif self._is_switch_down:
                    self._waits_for_switch = True
                    self._set(instance, status.WAITING, "for the switch", "waiting for the switch: run `appswitch up`")
                elif launching >= _MAX_LAUNCHING:
                    instance.state = status.WAITING
                else:
                    launching += 1
                    self._start(instance)
            local[key] = [instance.status() for instance in instances]

    def _start(self, instance: Instance) -> None:
        part = instance.part
        instance.activity, instance.was_reported, instance.opened = None, False, {}
        instance.output.clear()
        try:
            instance.child = Child(
                self._loop,
                run_command(self._run_dir, [*part.arguments(), MANAGED_OPTION], part.command),
                part.folder,
                part.environment({**self._environment, "PAGER": "cat", "GIT_PAGER": "cat"}, instance.number),
                open_stdin=part.kind != ONCE,
                on_lines=partial(self._on_lines, instance),
                on_exit=self._touch,
            )
        except OSError as error:
            detail = f"it cannot be started in {part.folder}: {error.strerror}"
            self._set(instance, status.FAILED, detail, f"failed: {detail}")
        else:
            self._set(instance, status.STARTING, "", f"started, pid {instance.child.pid}")

    def _after_exit(self, instance: Instance) -> None:
        part, child = instance.part, instance.child
        assert child is not None
        assert child.code is not None
        was_ready, was_stopped = instance.state == status.READY, child.program in self._seen.stopped
        state, detail = rules.after_exit(part, child.code, was_ready=was_ready, was_stopped=was_stopped)
        instance.child = None
        self.stopper.stops[child] = Stop(part.key, instance.name, part.needs, STOP_TIMEOUT, is_cleanup=True)
        if was_ready and time.monotonic() - child.started >= rules.STABLE_AFTER:
            instance.failures = 0
        text = f"{state}: {detail}" if detail else state
        if state in (status.FAILED, status.RESTARTING):
            instance.last_lines = tuple(instance.output)
            instance.failures += 1
        if state == status.RESTARTING:
            delay = rules.restart_delay(instance.failures)
            instance.restart_at, text = time.monotonic() + delay, f"{detail}; restarting in {delay:g}s"
        self._set(instance, state, detail, text)

    def _stop(self, instance: Instance, timeout: float) -> None:
        if instance.child:
            part = instance.part
            self.stopper.stops[instance.child] = Stop(part.key, instance.name, part.needs, timeout, part.stop_signal)
        if instance.state != status.FAILED:
            instance.child, instance.state, instance.detail = None, status.STOPPED, ""

    def _wanted_markers(self) -> dict[str, str]:
        """Their names, each with the key under which its problems are logged."""
        if not self._seen.cluster:
            return {}
        wanted = {
            marker: key
            for key, instances in self._instances.items()
            if (marker := instances[0].part.marker)
            and rules.is_satisfied(instances[0].part, [instance.status() for instance in instances])
        }
        waiting = [one.part.key for one in self._all() if one.state == status.WAITING]
        if self.distributed and waiting and not any(one.child for one in self._all()):
            wanted[self.plan.name] = waiting[0]  # so that no other host takes the name for a copy of its own
        return wanted

    def _raise_file_limit(self) -> None:
        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        if (needed := 256 + 2 * _FILES_PER_INSTANCE * len(self._all())) > soft:
            with suppress(OSError, ValueError):
                resource.setrlimit(resource.RLIMIT_NOFILE, (min(needed, hard), hard))

    # output -----------------------------------------------------------------------------------------

    def _set(self, instance: Instance, state: str, detail: str, note: str) -> None:
        if (instance.state, instance.detail) != (state, detail):
            instance.state, instance.detail = state, detail
            self._note(instance.part.key, instance.name, note)
            self._touch()

    def _note(self, key: str, name: str, text: str) -> None:
        self._log(key, [Line(time.time(), name, text, is_note=True)])

    def _on_lines(self, instance: Instance, texts: list[str]) -> None:
        instance.output.extend(texts)
        now = time.time()
        self._log(instance.part.key, [Line(now, instance.name, text) for text in texts])
