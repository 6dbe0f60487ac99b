"""Finds the instances of an application's parts on the other hosts of the cluster.

The service table has their listeners and the labels of the running parts. Only their own hosts know the rest, such as
the health of a part that does not listen.

An instance on another host is `ready` if it passes its health check, or listens if it has none, and `running` if it
neither listens nor reports a health check. It is `starting`, `unhealthy`, `draining` or `stopping` if its health keeps
new clients away. A step that has finished there is `done`.
"""

from collections.abc import Collection, Iterator
from contextlib import suppress
from typing import Any, NamedTuple

from appswitch.app import status
from appswitch.app.file.document import ONCE
from appswitch.app.parts import readiness
from appswitch.app.parts.readiness import Observation
from appswitch.app.plan import Plan
from appswitch.control import client
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.control.requests import AskHosts, GetApp, GetPartHosts, ListMembers
from appswitch.model import states
from appswitch.model.apps import app_tags
from appswitch.model.apps.app_tags import COMMAND_PART
from appswitch.model.unreachable_hosts import unreachable_hosts


class RemoteInstance(NamedTuple):
    """An instance on another host. `number` is that of its program there, or 0 if it is unknown."""

    label: str
    host: str
    number: int = 0
    pid: int | None = None
    state: str = status.RUNNING
    detail: str = ""
    ports: tuple[int, ...] = ()


class Remembered(NamedTuple):
    """What the switch remembers of an application on other hosts, which may be away by now."""

    was_seen: bool = False
    singletons: dict[str, str] = {}  # the other hosts that have them, by label


class ClusterParts(NamedTuple):
    """What is known of one application in the cluster."""

    observed: Observation = Observation()
    remembered: Remembered = Remembered()
    instances: tuple[RemoteInstance, ...] = ()
    unreachable: tuple[str, ...] = ()  # the members that do not answer, whose parts are therefore unknown

    def hosts_of(self, label: str) -> list[str]:
        """Return the other hosts that run a part, or have finished it if it is a step."""
        return sorted({instance.host for instance in self.instances if instance.label == label})

    def runs_here(self, label: str) -> bool:
        return any(program.label == label for program in self.observed.programs)

    @property
    def was_seen(self) -> bool:
        """Whether the application runs on another host, or has done so."""
        return self.remembered.was_seen or bool(self.instances)


def find(run_dir: RunDir, plan: Plan, *, ask_hosts: bool = True) -> ClusterParts:
    """Ask the switch, and with `ask_hosts` the hosts of the application's names. Raises SwitchError."""
    observed = readiness.observe(run_dir, plan.digest, readiness.names_of(plan))
    if not observed.cluster:
        return ClusterParts(observed)
    hosts = {host for hosts in readiness.names_on_other_hosts(plan, observed).values() for host in hosts}
    answers = _ask_hosts(run_dir, plan, hosts if ask_hosts else ())
    unreachable = unreachable_hosts(client.request(run_dir, ListMembers())["result"])
    return ClusterParts(observed, remembered(run_dir, plan), combine(plan, observed, answers), tuple(unreachable))


def remembered(run_dir: RunDir, plan: Plan, *, forget: bool = False) -> Remembered:
    """Return what the switch remembers. With `forget`, it then no longer knows that it has seen the application."""
    result = client.request(run_dir, GetPartHosts(names=plan.hosts, forget=forget))["result"]
    return Remembered(result["seen"], result["singletons"])


def combine(plan: Plan, observed: Observation, answers: dict[str, Any]) -> tuple[RemoteInstance, ...]:
    """Return the instances in the hosts' answers, and those that the table has for the hosts without one."""
    listening = {RemoteInstance(each.label or "", each.host, each.program) for each in observed.listeners}
    places = {(each.label, each.host) for each in listening}
    listed = [*listening, *(RemoteInstance(label, host) for label, host in set(observed.parts) - places)]
    found = [each for each in listed if each.host and each.host not in answers]
    found += [each for host, answer in answers.items() for each in _read_answer(host, answer)]
    instances = [_with_listeners(each, observed) for each in found if _is_part(plan, each.label)]
    for step in (part for part in plan.parts.values() if part.kind == ONCE):
        hosts = filter(None, observed.hosts.get(step.marker or "", ()))
        instances += [RemoteInstance(step.label, host, state=status.DONE) for host in hosts]
    return tuple(sorted(instances, key=lambda each: (each.label, each.host, each.number)))


def _is_part(plan: Plan, label: str) -> bool:
    name, part = app_tags.split(label)
    return name in plan.hosts and part not in (None, COMMAND_PART)


def _with_listeners(instance: RemoteInstance, observed: Observation) -> RemoteInstance:
    """Add an instance's ports. Their state replaces that of its health check, because it also shows a drain."""
    own = [each for each in observed.listeners if (each.host, each.program) == (instance.host, instance.number)]
    if not own:
        return instance
    state = next((each.state for each in own if each.state not in states.HEALTHY), status.READY)
    return instance._replace(state=state, ports=tuple(sorted({each.port for each in own})))


def _ask_hosts(run_dir: RunDir, plan: Plan, hosts: Collection[str]) -> dict[str, Any]:
    """Return the answers by host."""
    answers: dict[str, Any] = {}
    if hosts:
        request = AskHosts(request=GetApp(file="", names=plan.hosts).message(), hosts=sorted(hosts))
        with suppress(SwitchError):
            answers = client.request(run_dir, request)["result"]["answers"]
    return answers


def _read_answer(host: str, answer: object) -> Iterator[RemoteInstance]:
    """Yield the programs in an answer, without the malformed ones."""
    rows = answer.get("programs") if isinstance(answer, dict) else None
    for row in rows if isinstance(rows, list) else ():
        match row:
            case {"label": str(label), "number": int(number), "pid": int(pid), "health": str() | None as health}:
                state = status.READY if health == states.UP else health or status.RUNNING
                detail = str(row.get("health_reason") or "") if health in states.FAILING else ""
                yield RemoteInstance(label, host, number, pid, state, detail)
