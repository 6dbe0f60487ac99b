"""Keeps the parts of one running application (the entries of its app.toml) in the requested state.

`apply` and `stop` record what is wanted. `reconcile`, which `server.py` calls after events, then starts and stops
processes, and asks the switch to learn which parts are ready. A *marker* is an idle program that holds a name, to tell
other hosts that a part is ready. A *distributed* application runs only some of its parts on this host.
"""

import os
import resource
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial

from appswitch.app import servers, status
from appswitch.app.command import run_arguments
from appswitch.app.file import start_command
from appswitch.app.file.document import AUTO, LISTEN, ONCE, format_names
from appswitch.app.logs import LogLine
from appswitch.app.parts import readiness
from appswitch.app.parts.process_tree import STEP_INTERVAL
from appswitch.app.parts.readiness import Observation, ObservedListener, ObservedProgram
from appswitch.app.plan import Invocation, Part, Plan, needed
from appswitch.app.runner import daemons, dependencies, exits, notices, polling, warnings
from appswitch.app.runner.copy_docker import CopyDocker
from appswitch.app.runner.deploy import Deploy
from appswitch.app.runner.dialers import Dialers
from appswitch.app.runner.inputs import Inputs
from appswitch.app.runner.instance import PartInstance
from appswitch.app.runner.markers import Markers
from appswitch.app.runner.part_process import PartProcess
from appswitch.app.runner.stopper import Stopper, StopRequest
from appswitch.app.runner.updates import DeployRequest
from appswitch.app.runner.url_ports import UrlPorts
from appswitch.app.status import InstanceStatus, Prompt
from appswitch.app.usual_ports import WAIT_TIME
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.features.docker.settings import DockerSettings
from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.process import program_processes
from appswitch.model.apps import app_tags

#: The maximum number of programs that register with the switch at the same time.
_MAX_LAUNCHING = 16
#: Seconds after a start until a part that is not ready is reported.
_SLOW_START_TIME = 5.0

_FILES_PER_INSTANCE = 5
#: The number of the switch's notices that a failure report repeats.
_MAX_HINTS = 4


class Runner:
    """Manages the instances of all parts. `log` is called with a part's key and its output lines."""

    def __init__(self, loop: EventLoop, run_dir: RunDir, plan: Plan, log: Callable[[str, list[LogLine]], None]) -> None:
        self._loop = loop
        self._run_dir = run_dir
        self.plan = plan
        self._log = log
        #: The variables of the command that has last sent a plan.
        self.last_shell: Mapping[str, str] = {}
        #: The variable that names the parts' browser, if that is the copy's window.
        self.browser_variable: Mapping[str, str] = {}
        self.distributed = False
        self._has_plan = self._is_ending = False
        self._url_ports = UrlPorts(run_dir, self._report)
        self._instances: dict[str, list[PartInstance]] = {}
        self.stopper = Stopper(run_dir, plan.digest, self._report)
        self.deploy = Deploy(plan, self._instances, self.stopper, self._report)
        self._markers = Markers(loop, run_dir, plan.digest, self.stopper, self._report, self._mark_dirty)
        self._dialers = Dialers(loop, run_dir, self.stopper, self.report_for_browser, self._mark_dirty)
        self._docker = plan.docker and CopyDocker(
            loop, run_dir, plan, plan.docker, self.stopper, self._report_for_docker, self._observed, self._mark_dirty
        )
        #: The seconds that the containers get to stop, if a command has given them.
        self._container_timeout: float | None = None
        self._observation = Observation()
        #: The keys of the steps that were seen to finish. They stay finished after `down`, on any host.
        self._finished_steps: set[str] = set()
        self._changed_at = 0.0
        self._observe_at = 0.0
        self._port_watch = polling.PortWatch()
        self._waits_for_switch = False
        self._is_switch_down = False
        self._warned: set[object] = set()
        self.inputs = Inputs(loop, self.all_instances, self._report)
        #: True if `reconcile` must be called now, regardless of its deadline.
        self.is_dirty = False
        notices.watch(loop, run_dir, plan.digest, self._on_notice, self._on_listener_report)

    # requests ---------------------------------------------------------------------------------------

    def apply(self, request: DeployRequest) -> None:
        """Adopt a request's plan, start its parts, and begin to replace the instances that are outdated."""
        if (request.plan.options, request.plan.sandbox) != (self.plan.options, self.plan.sandbox):
            self._dialers.stop()
        self.plan, self._has_plan = request.plan, True
        self._finished_steps &= self.plan.parts.keys()
        self._warned = set()
        self._observe()
        if self._docker:
            self._docker.adopt(self.plan, self._observation)
        self.deploy.begin(request)
        for key in request.start:
            if any(instance.update and request.spares(instance) for instance in self._instances.get(key, ())):
                self._report(key, key, f"outdated, but not named: `appswitch app restart {key}` replaces it")
        if request.shell is not None:
            self.last_shell = request.shell
            self._warn_of_changed_variables([key for key in request.start if key not in request.restart], request.shell)
        self._markers.retry([program.pid for program in self._observation.programs])
        self._raise_file_limit()
        self._mark_dirty()

    def change_options(self, change: Callable[[Plan], Plan]) -> None:
        """Apply a change of options, which the running parts have already been given, to all their later starts."""

        def changed(part: Part) -> Part:
            return change(self.plan._replace(parts={part.key: part})).parts[part.key]

        self.plan = change(self.plan)
        for instance in (*self.all_instances(), *self.deploy.predecessors):
            instance.part = changed(instance.part)
            if instance.update and instance.update.part:
                instance.update = instance.update._replace(part=changed(instance.update.part))

    def restart_request(self, keys: Collection[str]) -> DeployRequest:
        """Return the request to restart those of these parts that were started here, each with its own variables."""
        started = [key for key in self._instances if key in self.plan.parts]
        restart = [key for key in started if key in keys]
        needs = needed(self.plan.graph, restart)
        start = [key for key in started if key in restart or key in needs]
        return DeployRequest(self.plan, start, restart, None, spares_others=True)

    def reconnect(self) -> None:
        """Restart the running parts under the switch that has replaced theirs."""
        notices.watch(self._loop, self._run_dir, self.plan.digest, self._on_notice, self._on_listener_report)
        self._dialers.stop()
        self._url_ports.publish_again()
        self.apply(self.restart_request({instance.part.key for instance in self.all_instances() if instance.child}))

    def stop(self, keys: Collection[str] | None, timeout: float | None) -> None:
        """Stop the parts in `keys`, or all parts if it is None. Without `timeout`, each part has its own."""
        self._is_ending |= keys is None
        chosen = [key for key in self._instances if keys is None or key in keys]
        for key in chosen:
            for instance in self._instances[key]:
                self._stop(instance, timeout)
        self.deploy.on_stop(chosen)
        for key in set(chosen) - self.plan.parts.keys():
            del self._instances[key]
        if timeout is not None:
            self.stopper.limit_timeouts(keys, timeout)
            self._container_timeout = timeout if keys is None else self._container_timeout
        self._mark_dirty()

    def start_dialer(self, proxy_fd: int, shell: Mapping[str, str]) -> None:
        """Start the program that connects for a browser's proxy, unless its `run` would have to start a switch."""
        self._observe()
        if self._is_switch_down:
            self._dialers.report(["its connections fail, because the switch is down: run `appswitch up`"])
        else:
            self._dialers.start(self.plan, proxy_fd, shell)

    def finish(self) -> None:
        """Stop the dialers, the containers and the markers, and wait for them. Call this after the parts' stop."""
        self._dialers.stop()
        if self._docker:
            self._docker.finish(self._container_timeout)
        self._markers.update({}, {})
        while self.stopper.stops:
            self.stopper.step({})
            time.sleep(STEP_INTERVAL)

    def rows(self) -> list[InstanceStatus]:
        stopping = {stop.name: child for child, stop in self.stopper.stops.items()}
        return [instance.status(stopping.get(instance.name)) for instance in self.all_instances()]

    def prompts(self) -> list[Prompt]:
        return [
            Prompt(instance.part.key, instance.name, child.prompt, child.prompted_at)
            for instance in self.all_instances()
            if (child := instance.child) and child.prompt
        ]

    @property
    def is_removing(self) -> bool:
        """Whether a part that the plan no longer has is still stopping."""
        return any(stop.name and stop.key not in self.plan.parts for stop in self.stopper.stops.values())

    @property
    def uses_docker(self) -> bool:
        return bool(self._docker and self._docker.is_in_use)

    @property
    def docker_settings(self) -> DockerSettings | None:
        """The present settings. Unlike those of the plan, they have what was settled at the first use."""
        return self._docker.settings if self._docker else None

    @property
    def is_active(self) -> bool:
        pending = any(inst.child or inst.state in (status.WAITING, status.RESTARTING) for inst in self.all_instances())
        pending |= self.deploy.is_active
        return pending or bool(self.stopper.stops) or (self.distributed and bool(self._markers.running))

    # reconciliation ---------------------------------------------------------------------------------

    def reconcile(self) -> float | None:
        """Handle exits, and start or stop what is due. Return the seconds until the next call is due, if any is."""
        self.is_dirty = False
        exited = [inst for inst in self.all_instances() if inst.child and inst.child.exit_code is not None]
        exited = [instance for instance in exited if not (instance.daemon and instance.daemon.is_waiting)]
        ended = {instance: left for instance in exited if (left := self._left_behind(instance)) is not None}
        if ended or (self._must_observe() and time.monotonic() >= self._observe_at):
            self._observe()
        for instance, left in ended.items():
            self._after_exit(instance, left)
        self._dialers.remove_exited()
        docker_deadline = self._update_docker()
        self._advance_deploy()
        if self._has_plan and not self._is_switch_down:
            self._url_ports.publish(self.plan, [] if self._is_ending else self.all_instances())
        self.stopper.step(self.plan.graph)
        self._start_due()
        self._markers.update(self._wanted_markers(), self.last_shell)
        deadlines = [inst.restart_at for inst in self.all_instances() if inst.state == status.RESTARTING]
        deadlines += [docker_deadline] if docker_deadline else []
        deadlines += [self._observe_at] if self._must_observe() else []
        deadlines += [time.monotonic() + STEP_INTERVAL] if self.stopper.stops else []
        deadlines += [time.monotonic() + daemons.CHECK_INTERVAL] if len(ended) < len(exited) else []
        return max(0.0, min(deadlines) - time.monotonic()) if deadlines else None

    def all_instances(self) -> list[PartInstance]:
        return [instance for instances in self._instances.values() for instance in instances]

    def _update_docker(self) -> float | None:
        """Serve the Docker socket, once a command has sent its plan. Return the time of the next attempt."""
        if self._docker is None or not self._has_plan:
            return None
        return self._docker.update(self.last_shell, lambda: self._is_switch_down)

    def _mark_dirty(self) -> None:
        self.is_dirty = True
        self._changed_at = time.monotonic()
        self._observe_at = min(self._observe_at, self._changed_at + polling.poll_interval(0))

    def _must_observe(self) -> bool:
        return self._is_starting() or self._port_watch.must_poll(is_wanted=self._wants_ports())

    def _is_starting(self) -> bool:
        is_waiting = self._waits_for_switch or self.deploy.is_active
        return is_waiting or any(inst.state == status.STARTING for inst in self.all_instances())

    def _wants_ports(self) -> bool:
        if self._docker and self._docker.gateways:
            return True
        instances = self.all_instances()
        return self._has_recent_start() or any(inst.child and servers.opens_ports(inst.part) for inst in instances)

    def _has_recent_start(self) -> bool:
        since = time.monotonic() - polling.PORT_WATCH_TIME
        return any(inst.child and inst.child.started_at > since for inst in self.all_instances())

    def _on_listener_report(self) -> None:
        self._observe_at = min(self._observe_at, self._port_watch.on_report())
        self.is_dirty = True

    def _observed(self) -> Observation:
        self._observe()
        return self._observation

    def _observe(self) -> None:
        """Poll the switch, update the instances from its answer, and schedule the next poll."""
        try:
            self._observation = readiness.observe(self._run_dir, self.plan.digest, readiness.names_of(self.plan))
        except SwitchError as error:  # the switch may be restarting
            self._observation = Observation(self._observation.cluster, host=self._observation.host)
            self._is_switch_down = True
            self._url_ports.publish_again()
            self._observe_at = time.monotonic() + polling.poll_interval(polling.PORT_WATCH_TIME)
            for instance in self.all_instances():
                if instance.state == status.STARTING:
                    instance.detail = f"waiting for the switch ({error})"
            return
        self._is_switch_down = False
        self._port_watch.on_poll(time.monotonic())
        programs = {program.pid: program for program in self._observation.own_programs(self.plan.digest)}
        self._follow_ports(programs)
        for instance in self.all_instances():
            if (child := instance.child) and (program := programs.get(child.pid)):
                child.program = program.number
                instance.observed = program
                if not child.tree.namespace:
                    child.tree.pin(program.namespace, [child.pid])
                if instance.is_alive:
                    self._update_readiness(instance, child, program)
            elif child and child.exit_code is None:  # it has not registered yet, or has lost its switch
                instance.observed = None
        self._warn_of_shared_ports()
        if self._docker:
            self._docker.on_observation(self._observation)
        now = time.monotonic()
        interval = self._port_watch.interval(has_recent_start=self._has_recent_start())
        self._observe_at = now + (polling.poll_interval(now - self._changed_at) if self._is_starting() else interval)

    def _follow_ports(self, programs: Mapping[int, ObservedProgram]) -> None:
        """Give the servers of the parts and of `app run` their URLs. `programs` has the copy's own by pid."""
        try:
            for instance in (each for each in self.all_instances() if servers.opens_ports(each.part)):
                if (child := instance.child) and instance.is_alive and (program := programs.get(child.pid)):
                    listeners = self._observation.listeners_of(program)
                    printed = servers.printed_ports(child.screen.last_lines())
                    instance.printed_ports |= printed.intersection(each.port for each in listeners)
                    ports = servers.web_ports(listeners, instance.part, instance.printed_ports)
                    self._url_ports.update_part(instance, program, ports)
            commands = [each for each in programs.values() if each.is_command and each.is_private]
            self._url_ports.update_commands(commands, self._observation)
        except SwitchError:
            self._port_watch.poll_again()

    def _update_readiness(self, instance: PartInstance, child: PartProcess, program: ObservedProgram) -> None:
        """Mark an instance ready, or report what it is waiting for."""
        part, observation, age = instance.part, self._observation, time.monotonic() - child.started_at
        if self._docker:
            observation = self._docker.with_container_ports(observation, part, program)
        instance.fixed_ports = servers.fixed_ports(observation.listeners_of(program), instance.printed_ports)
        is_command = start_command.is_command(self.plan.file)
        if instance.state in (status.STARTING, status.RUNNING) and part.kind != ONCE:
            pending = readiness.unmet_condition(part, program, observation)
            if instance.is_on_trial and (lack := readiness.unmet_by_comparison(part, program, self._observation, age)):
                pending = lack
            elif is_command:
                pending = self._lack_of_command(instance, child, age)
            elif pending and part.ready == AUTO and not part.health and self._has_settled(instance, child):
                pending = None
            if pending is None:
                self._set_ready(instance, program, observation.listeners_of(program))
            elif is_command and age >= WAIT_TIME:
                detail = f"it has yet {pending}"
                self._set_state(instance, status.RUNNING, detail, f"running, but after {WAIT_TIME:g}s {detail}")
            else:
                self._report_wait(instance, child, pending)
        if is_command:
            instance.note_ports(instance.fixed_ports, age)

    def _lack_of_command(self, instance: PartInstance, child: PartProcess, age: float) -> str | None:
        """Describe what a start command must still do. At its first start, its first server may not be its last."""
        if instance.usual_ports.all:
            return instance.usual_ports.lack(instance.fixed_ports)
        has_settled = age >= WAIT_TIME or self._has_settled(instance, child)
        if not servers.without_databases(instance.fixed_ports) and not any(instance.opened.values()):
            return "to listen on more than a database's port" if instance.fixed_ports else "to listen"
        return None if has_settled else "to finish starting"

    def _set_ready(self, instance: PartInstance, program: ObservedProgram, listeners: list[ObservedListener]) -> None:
        part = instance.part
        ports = sorted({listener.port for listener in listeners if readiness.serves(part, listener)})
        where = ", ".join(instance.status().urls)
        if ports and not where:
            where = f"port {', '.join(map(str, ports))}"
        self._set_state(instance, status.READY, "", f"ready, at {where}" if where else "ready")
        instance.ready_at = time.monotonic()
        if program.published and not program.port_warnings and start_command.is_command(self.plan.file):
            places = ", ".join(f"http://{place}" for place in program.published)
            self._report(part.key, instance.name, f"other machines reach it at {places}")
        about_urls = servers.wrong_url_warning(part, instance.opened), warnings.unusable_url(part)
        for warning in filter(None, dict.fromkeys((*program.port_warnings, *about_urls))):
            self._report(part.key, instance.name, f"warning: {warning}")
        if part.key not in self._warned and (advice := warnings.early_readiness(part, listeners)):
            self._warned.add(part.key)
            self._report(part.key, instance.name, f"warning: {advice}")

    def _report_wait(self, instance: PartInstance, child: PartProcess, pending: str) -> None:
        instance.detail = f"waiting for it {pending}"
        if not instance.slow_start_reported and time.monotonic() - child.started_at > _SLOW_START_TIME:
            instance.slow_start_reported = True
            is_in_the_way = pending == "to listen" and instance.part.is_needed
            hint = '; if it never does, set ready = "start"' if is_in_the_way else ""
            text = instance.status().detail if child.prompt else f"still {instance.detail}{hint}"
            self._report(instance.part.key, instance.name, text)

    def _has_settled(self, instance: PartInstance, child: PartProcess) -> bool:
        now = time.monotonic()
        activity = instance.activity or polling.CpuActivity(now, now, now)
        if now - activity.sampled_at >= polling.SAMPLE_INTERVAL:
            tree = child.tree.members(program_processes.scan())
            activity = activity.with_sample(now, sum(program_processes.cpu_ticks(process.pid) for process in tree))
        instance.activity = activity
        return activity.has_settled

    def _warn_of_changed_variables(self, keys: Collection[str], shell: Mapping[str, str]) -> None:
        """Report the parts that keep running although they would start with other variables now."""
        changes = {
            instance: names
            for instance in self.all_instances()
            if instance.child and instance.part.key in keys and not instance.update
            if (names := self._changed_variables(instance, instance.child.env, shell))
        }
        if first := next(iter(changes), None):
            variables = format_names(name for names in changes.values() for name in names)
            parts = format_names(instance.part.key for instance in changes)
            text = f"warning: {variables} changed after the start of {parts}: `appswitch app restart` applies that"
            self._report(first.part.key, first.name, text)

    def _warn_of_shared_ports(self) -> None:
        for port, labels in warnings.shared_ports(self._observation) - self._warned:
            self._warned.add((port, labels))
            holders = (each for each in self.all_instances() if each.part.label in labels)
            if instance := next((each for each in holders if each.part.has_exclusive_ports), None):
                text = (
                    f"warning: {' and '.join(labels)} listen on port {port}, so they share its connections: change a "
                    "port, or set exclusive-ports = false if they are meant to share it"
                )
                self._report(instance.part.key, instance.name, text)

    # starting and stopping --------------------------------------------------------------------------

    def _advance_deploy(self) -> None:
        if not self.deploy.is_active or self._is_switch_down:
            return
        rows = {key: [instance.status() for instance in instances] for key, instances in self._instances.items()}
        if self.deploy.advance(self._observation, partial(self._wait_for_needs, local=dependencies.serving_rows(rows))):
            self._mark_dirty()

    def _start_due(self) -> None:
        """Start the waiting instances whose dependencies are ready and whose restart delay has passed."""
        now = time.monotonic()
        self._waits_for_switch = False
        stopping_keys = {stop.key for stop in self.stopper.stops.values()}
        stopping_names = {stop.name for stop in self.stopper.stops.values()}
        is_removing = self.is_removing  # a renamed part must not meet its predecessor at its files or ports
        launching = sum(bool(inst.child and inst.child.program is None) for inst in self.all_instances())
        local: dict[str, list[InstanceStatus]] = {}
        for key, instances in self._instances.items():  # in dependency order
            for instance in instances:
                if instance.state == status.RESTARTING and now >= instance.restart_at:
                    instance.state = status.WAITING
                if instance.state not in (status.WAITING, status.BLOCKED):
                    continue
                if instance.is_returning or (instance.is_on_trial and self.deploy.is_successor(instance)):
                    is_in_the_way = not stopping_names.isdisjoint((key, f"{key}.{instance.number}"))
                else:
                    is_in_the_way = key in stopping_keys or is_removing
                if is_in_the_way:
                    instance.state = status.WAITING
                elif wait := self._reason_to_wait(instance, local):
                    self._wait(instance, wait)
                elif self._is_switch_down:
                    self._waits_for_switch = True
                    text = "waiting for the switch: run `appswitch up`"
                    self._set_state(instance, status.WAITING, "for the switch", text)
                elif self._docker and (failure := self._docker.failure):
                    self._set_state(instance, status.FAILED, failure, "not started")
                elif launching >= _MAX_LAUNCHING or (self._docker and not self._docker.is_ready):
                    instance.state = status.WAITING
                else:
                    launching += 1
                    self._start(instance)
            local[key] = [instance.status() for instance in instances]

    def _reason_to_wait(
        self, instance: PartInstance, local: Mapping[str, Sequence[InstanceStatus]]
    ) -> dependencies.WaitReason | None:
        """Return why an instance cannot start. Neither a step nor a failure holds back one that has served before."""
        parts = self.plan.parts
        needs = [need for need in instance.part.needs if need in parts]
        if instance.is_returning:
            needs = [need for need in needs if parts[need].kind != ONCE]
        if instance.is_returning or self.deploy.is_successor(instance):
            local = dependencies.serving_rows(local)
        wait = self._wait_for_needs(instance.part._replace(needs=needs), local)
        if wait and wait.state == status.BLOCKED and instance.is_returning:
            return None
        return self.deploy.wait_before_start(instance) or wait

    def _wait_for_needs(
        self, part: Part, local: Mapping[str, Sequence[InstanceStatus]]
    ) -> dependencies.WaitReason | None:
        parts, observation = self.plan.parts, self._observation
        self._finished_steps |= dependencies.steps_finished_elsewhere(part, parts, observation)
        return dependencies.wait_for_needs(part, parts, local, observation, self._finished_steps)

    def _wait(self, instance: PartInstance, wait: dependencies.WaitReason) -> None:
        """Report why an instance cannot start, and what to do about dependencies that do not run here."""
        self._waits_for_switch |= bool(wait.absent)
        text = f"waiting {wait.detail}" if wait.state == status.WAITING else f"not started: {wait.detail}"
        self._set_state(instance, wait.state, wait.detail, text)
        advice = "" if self._is_switch_down else dependencies.advice(wait.absent, distributed=self.distributed)
        if advice and advice != instance.advice:
            self._report(instance.part.key, instance.name, advice)
        instance.advice = advice

    def _start(self, instance: PartInstance) -> None:
        part = instance.part
        self._finished_steps.discard(part.key)
        instance.forget_process()
        instance.hints = instance.hints or self._step_hints(part)
        launch = self._launch_of(instance, instance.shell)
        try:
            arguments = run_arguments(self._run_dir, launch.options, part.command)
            on_lines = partial(self._on_lines, instance)
            instance.child = self.inputs.start(self.plan, part, arguments, launch, on_lines, self._mark_dirty)
        except OSError as error:
            detail = f"it cannot be started in {launch.folder}: {error.strerror}"
            self._set_state(instance, status.FAILED, detail, f"failed: {detail}")
        else:
            self._set_state(instance, status.STARTING, "", f"started, pid {instance.child.pid}")

    def _launch_of(self, instance: PartInstance, shell: Mapping[str, str]) -> Invocation:
        part = instance.part
        host = self._observation.host_name
        defaults = {"PAGER": "cat", "GIT_PAGER": "cat", **self.browser_variable}
        variables = defaults | self.plan.variables(part, instance.number, host)
        plan = self.plan._replace(sandbox=instance.sandbox, docker=self.docker_settings)
        options = part.instance_options(instance.number, host).with_tag(app_tags.MANAGED)
        return plan.launch(options, part.folder, shell, variables)

    def _step_hints(self, part: Part) -> tuple[str, ...]:
        return tuple(dependencies.remote_step_hints(part, self.plan.parts, self._instances, self._observation))

    def _changed_variables(self, instance: PartInstance, old: Mapping[str, str], shell: Mapping[str, str]) -> list[str]:
        new = self._launch_of(instance, warnings.comparable_shell(instance.part, instance.shell, shell)).env
        if sandbox := self.plan.sandbox:
            return warnings.changed_variables(sandbox.passed(old), sandbox.passed(new))
        return warnings.changed_variables(old, new)

    def _left_behind(self, instance: PartInstance) -> exits.LeftBehind | None:
        """Return what outlives a successful command, or None while that serves, or may still exit or begin to."""
        part, child, now = instance.part, instance.child, time.monotonic()
        assert child is not None
        if child.exit_code != 0:
            return exits.LeftBehind()
        self.stopper.pin([child])
        names = daemons.names(child.tree.members(program_processes.scan()))
        is_in_grace_period = now < child.exited_at + daemons.GRACE_PERIOD
        if not names:
            return exits.LeftBehind(has_ended=instance.daemon is not None and not is_in_grace_period)
        observation, is_starting = self._observed(), instance.state == status.STARTING
        ports = servers.fixed_ports(observation.listeners_of(instance.observed) if instance.observed else ())
        if instance.daemon or exits.lives_on(part, ports, set() if is_starting else instance.fixed_ports):
            instance.daemon = daemons.DaemonWatch(self._loop, min(names), self._mark_dirty)
            return None
        is_server = part.ready == LISTEN or part.opens_any or start_command.is_command(self.plan.file)
        is_awaited = is_starting and is_server and part.kind != ONCE and now < child.started_at + WAIT_TIME
        if is_in_grace_period or is_awaited:
            return None
        return exits.LeftBehind(sorted(set(names.values())), is_server=bool(ports))

    def _after_exit(self, instance: PartInstance, left: exits.LeftBehind) -> None:
        part = instance.part
        child = instance.child
        assert child is not None
        assert child.exit_code is not None
        was_ready = instance.state == status.READY
        was_stopped = child.program in self._observation.stopped
        state, detail = exits.after_exit(part, child.exit_code, left, was_ready=was_ready, was_stopped=was_stopped)
        instance.child = None
        timeout = part.stop_timeout if was_stopped else None  # what a crash has left must not delay the restart
        self.stopper.stops[child] = StopRequest(part.key, instance.name, part.needs, timeout, is_cleanup=True)
        if was_ready and time.monotonic() - child.started_at >= exits.STABLE_AFTER:
            instance.failures = 0
        text = f"{state}: {detail}" if detail else state
        if state in (status.FAILED, status.RESTARTING, status.EXITED):
            instance.last_lines = child.screen.last_lines()
        if state in (status.FAILED, status.RESTARTING):
            privilege_hints = exits.privilege_hints(instance.last_lines, os.geteuid())
            instance.hints = (*instance.notices, *privilege_hints, *self._step_hints(part))
            instance.failures += 1
        if state == status.RESTARTING:
            delay = exits.restart_delay(instance.failures)
            instance.restart_at = time.monotonic() + delay
            text = f"{detail}; restarting in {delay:g}s"
        self._set_state(instance, state, detail, text)
        if state in (status.FAILED, status.RESTARTING) and instance.failures == 1:
            for hint in self._step_hints(part):
                self._report(part.key, instance.name, hint)
        if state == status.DONE:
            self._finished_steps.add(part.key)
            for need in (inst for key in part.needs for inst in self._instances.get(key, ())):
                if need.state == status.FAILED and dependencies.is_optional(part, need.part):
                    need.failures = 0
                    self._set_state(need, status.WAITING, "", f"starting again, now that {part.key} is done")

    def _stop(self, instance: PartInstance, timeout: float | None) -> None:
        self.stopper.add(instance, timeout)
        instance.update = None
        if instance.state != status.FAILED:
            instance.child = None
            instance.state = status.STOPPED
            instance.detail = ""

    def _wanted_markers(self) -> dict[str, str]:
        """Map the name of each marker that should run to the key under which its problems are logged."""
        if not self._observation.cluster:
            return {}
        wanted = {
            marker: key
            for key, instances in self._instances.items()
            if (marker := instances[0].part.marker)
            and dependencies.is_satisfied(instances[0].part, [instance.status() for instance in instances])
        }
        waiting = [inst.part.key for inst in self.all_instances() if inst.state == status.WAITING]
        if self.distributed and waiting and not any(inst.child for inst in self.all_instances()):
            wanted[self.plan.name] = waiting[0]  # reserves the name, so that no other host's copy takes it
        return wanted

    def _raise_file_limit(self) -> None:
        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        if (needed := 256 + 2 * _FILES_PER_INSTANCE * len(self.all_instances())) > soft:
            with suppress(OSError, ValueError):
                resource.setrlimit(resource.RLIMIT_NOFILE, (min(needed, hard), hard))

    # output -----------------------------------------------------------------------------------------

    def _set_state(self, instance: PartInstance, state: str, detail: str, message: str) -> None:
        if (instance.state, instance.detail) != (state, detail):
            instance.state = state
            instance.detail = detail
            self._report(instance.part.key, instance.name, message)
            self._mark_dirty()

    def _report(self, key: str, name: str, text: str) -> None:
        self._log(key, [LogLine(time.time(), name, text, is_note=True)])

    def report_for_browser(self, text: str) -> None:
        """Log a message about the copy's window. It has no log of its own, so the first part's gets it."""
        for key in list(self._instances)[:1]:
            self._report(key, "browser", text)

    def _report_for_docker(self, key: str, text: str) -> None:
        """Log a message about the containers for the part that has caused it, or else for the first part."""
        for chosen in [key] if key in self._instances else list(self._instances or self.plan.parts)[:1]:
            self._report(chosen, "docker", text)

    def _on_notice(self, pid: int, text: str) -> None:
        if self._dialers.has(pid):
            self._dialers.report([text])
        for instance in self.all_instances():
            if instance.child and instance.child.pid == pid:
                instance.notices = [*instance.notices, text][-_MAX_HINTS:]
                self._report(instance.part.key, instance.name, text)

    def _on_lines(self, instance: PartInstance, texts: list[str]) -> None:
        now = time.time()
        self._log(instance.part.key, [LogLine(now, instance.name, text) for text in texts])
