"""Keeps the subcommands of `appswitch app` from starting, by mistake, a part that belongs on another host.

A host remembers the parts that `--only` has named (`store/part_set.py`), and the cluster remembers the host of each
singleton (`model/apps/singletons.py`).
"""

import time
from collections.abc import Collection, Sequence
from contextlib import suppress
from typing import NamedTuple

from appswitch.app import status
from appswitch.app.copy import planning
from appswitch.app.copy.discovery import Run, UserCopies
from appswitch.app.copy.locate import Copy, Locator
from appswitch.app.file.document import RUN
from appswitch.app.options import PartOptions
from appswitch.app.parts import readiness, remote_parts
from appswitch.app.parts.remote_parts import ClusterParts
from appswitch.app.plan import Part, Plan
from appswitch.app.runner import warnings
from appswitch.app.store.part_set import PartSet
from appswitch.app.store.state import RunStatus, StateDir
from appswitch.control import client
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.control.requests import AssignSingletons, CheckPartClaims
from appswitch.util.text.diagnostics import print_stderr, warn

#: Seconds for which a refusal is delayed, because the news of an `app down` on the other host may be on its way.
_RELEASE_WAIT, _RETRY_INTERVAL = 2.0, 0.25


class PartStart(NamedTuple):
    """The parts that are about to start on this host."""

    keys: Collection[str]
    remembered: Collection[str]  # the keys of those that this host has had before
    force: bool = False
    user: int | None = None  # the one that they will run as, if that is not the caller


class HostParts:
    """Chooses the parts that one command may start on this host. The methods raise SwitchError.

    `saved` is the status of the copy's present or last run. `is_limited` means that only this host's parts start.
    """

    def __init__(self, copy: Copy, plan: Plan, state: StateDir, saved: RunStatus) -> None:
        self._choices = copy.choices
        self._plan = plan
        self._run_dir = state.run_dir
        self._file = part_set(copy.copies, state)
        self._forgets = copy.choices.forget_parts
        self._cluster = remote_parts.find(state.run_dir, plan)
        self._stored = None if self._forgets else self._file.read()
        self._keys = set() if self._forgets else _own_keys(self._stored, saved)
        self._taken: list[str] = []
        self.is_limited = self._cluster.was_seen and (self._stored is not None or bool(self._keys))

    @property
    def are_all_remote(self) -> bool:
        """Whether this host has none of the parts, and other hosts run some, or may do so while they are cut off."""
        cluster = self._cluster
        return not self._keys and bool(cluster.instances or (cluster.was_seen and cluster.unreachable))

    def select(self, named: Sequence[str]) -> list[str]:
        """Return the keys for a command that has no --only and `is_limited`."""
        plan = self._plan
        own = plan.with_host_steps(self._keys)
        keys = [key for key in plan.select(named, with_needs=True) if key in own]
        if named and (others := [key for key in plan.select(named) if key not in keys]):
            hosts = self._cluster.hosts_of(plan.parts[others[0]].label)
            where = f", but on {', '.join(hosts)}" if hosts else ""
            raise SwitchError(
                f"{others[0]} does not run on this host{where}: repeat this where it runs, or add it here with "
                f"`appswitch app up -d --only {others[0]}`"
            )
        if not keys:
            raise SwitchError(
                f"{plan.name} is spread over several hosts, and this one has none of its parts: add some with "
                f"`appswitch app up --only PART`, or start all here with `appswitch app up --forget-parts`"
            )
        return keys

    def announce(self, keys: Sequence[str]) -> None:
        """Say why the command starts only these parts."""
        print_stderr(
            f"{self._plan.name} is spread over several hosts, so only this host's parts start: {', '.join(keys)} "
            f"(--only adds one; remembered until `--forget-parts`)"
        )

    def check(self, keys: Collection[str]) -> None:
        """Refuse a part that another host has, unless it may run twice."""
        start = PartStart(keys, remembered=self._keys, force=self._choices.force)
        self._taken = check_parts(self._run_dir, self._plan, start, self._cluster)

    def save(self, keys: Collection[str]) -> None:
        """Remember that these parts start here. Call this once nothing can refuse the command any more."""
        take_singletons(self._run_dir, self._taken)
        if self._forgets:
            self._file.write(None)
            remote_parts.remembered(self._run_dir, self._plan, forget=True)
        is_remembered = self._choices.only or self.is_limited or self._stored is not None
        wanted = self._keys | (set(keys) - self._plan.host_steps(keys))  # such a step comes and goes with its parts
        if is_remembered and wanted != self._stored:
            self._file.write(wanted)


def check_parts(run_dir: RunDir, plan: Plan, start: PartStart, cluster: ClusterParts) -> list[str]:
    """Check the parts that are about to start, and return the labels of the singletons that --force takes."""
    parts = [plan.parts[key] for key in start.keys]
    new = [part for part in parts if part.kind == RUN and not cluster.runs_here(part.label)]
    deadline = time.monotonic() + _RELEASE_WAIT
    while not start.force and (refusals := [text for part in new if (text := _refusal(part, start, cluster))]):
        if time.monotonic() > deadline:
            raise SwitchError(refusals[0])
        time.sleep(_RETRY_INTERVAL)
        cluster = remote_parts.find(run_dir, plan)
    taken = [part for part in parts if start.force and part.label in cluster.remembered.singletons]
    for part in taken:
        _check_claims(run_dir, part, cluster.observed.host_name, start.user)
    for part in new:
        if (part.is_singleton or not part.is_scalable) and (hosts := ", ".join(cluster.hosts_of(part.label))):
            advice = f"stop one with `appswitch app down {part.key}`"
            advice += "" if part.is_singleton else ", or set `instances` if the part keeps no data"
            warn(
                f"{part.key} already runs on {hosts}, so its clients and their writes will be divided between the "
                f"hosts: {advice}"
            )
    for warning in warnings.shared_hostnames(parts, {part.key: cluster.hosts_of(part.label) for part in parts}):
        warn(warning)
    return [part.label for part in taken]


def _check_claims(run_dir: RunDir, part: Part, host: str, user: int | None) -> None:
    """Raise SwitchError if the policy's owners would refuse the part's start, which comes after its move."""
    spec = part.instance_options(1, host).spec()
    request = CheckPartClaims(
        name=part.host,
        ip=spec.ip,
        hostname=spec.hostname,
        tags=list(spec.tags),
        has_url=bool(part.opens) or part.opens_any,
        user=user,
    )
    client.request(run_dir, request)


def _refusal(part: Part, start: PartStart, cluster: ClusterParts) -> str | None:
    """Return why a part that does not run here must not start here."""
    if refusal := _singleton_refusal(part, cluster):
        return refusal
    hosts = [host for host in cluster.hosts_of(part.label) if host not in cluster.unreachable]
    if not hosts or part.is_scalable or part.key in start.remembered:
        return None
    allowance = "give it a formation in .foreman" if part.is_from_procfile else "give it the key `instances`"
    return (
        f"{part.key} already runs on {', '.join(hosts)}, so its clients and their writes would be divided between the "
        f"hosts: {allowance} if it keeps no data, run `appswitch app down {part.key}` there first, or add --force"
    )


def _singleton_refusal(part: Part, cluster: ClusterParts) -> str | None:
    """Return why a part must not start here, if it is a singleton by this host's file or by another's."""
    holder = cluster.remembered.singletons.get(part.label)
    hosts = cluster.hosts_of(part.label)
    if hosts and (part.is_singleton or holder):
        problem = f"already runs on {', '.join(hosts)}"
    elif holder:
        problem = f"{holder} had it when the part or that host went away, and may still have its data"
    else:
        return None
    return (
        f"{part.key} is a singleton, and {problem}: run `appswitch app down {part.key}` there first, or start it "
        "here anyway by giving --force to `app up` or `app export`. This check guards against mistakes, and is "
        "no lock"
    )


def take_singletons(run_dir: RunDir, labels: Sequence[str]) -> None:
    if labels:
        client.request(run_dir, AssignSingletons(labels=labels))


def find_parts(locator: Locator, run: Run, *, ask_hosts: bool = True) -> tuple[Plan, ClusterParts] | None:
    """Return a copy's plan and its parts on other hosts, or None without a cluster. An invalid file has no parts."""
    with suppress(SwitchError):
        if readiness.observe(run.run_dir, "").cluster:
            plan = _outline(locator, run)
            return plan, remote_parts.find(run.run_dir, plan, ask_hosts=ask_hosts)
    return None


def forget(locator: Locator, run: Run) -> None:
    """Forget this host's parts, and that the application was seen on other hosts. Raises SwitchError."""
    part_set(locator.copies, run.state).write(None)
    with suppress(SwitchError):  # the switch is down
        remote_parts.remembered(run.run_dir, _outline(locator, run), forget=True)


def _outline(locator: Locator, run: Run) -> Plan:
    try:
        return planning.load_outline(locator.copy_of(run))
    except SwitchError:  # the other hosts may still run a release that is valid
        return Plan(run.name, run.status.file, {}, {}, PartOptions())


def name_hosts(found: tuple[Plan, ClusterParts] | None, keys: Collection[str] | None, command: str) -> None:
    """Say on which other hosts these parts run, or any parts for None, because `command` acts only on this one."""
    if found is None:
        return
    plan, cluster = found
    for key, part in plan.parts.items():
        if (keys is None or key in keys) and (hosts := ", ".join(cluster.hosts_of(part.label))):
            verb = "also runs" if cluster.runs_here(part.label) else "runs"
            print_stderr(f"{key} {verb} on {hosts}: `appswitch app {command} {key}` works there")


def after_down(locator: Locator, run: Run, keys: Collection[str] | None) -> None:
    """Remove the named parts from this host's set, and let other hosts start the singletons that have stopped."""
    found, saved = find_parts(locator, run), run.status
    is_spread = not saved.ended and (saved.distributed or bool(found and found[1].instances))
    file = part_set(locator.copies, run.state)
    try:
        stored = file.read()
        remaining = _own_keys(stored, saved) - set(keys or ())
        if (stored is not None or is_spread) and remaining != stored:
            file.write(remaining)
    except SwitchError as error:  # the parts have stopped all the same
        warn(str(error))
    labels = {row.key: row.label for row in saved.parts}
    labels |= {key: part.label for key, part in found[0].parts.items()} if found else {}
    release_singletons(run.run_dir, run.digest, [labels[key] for key in labels if keys is None or key in keys])
    name_hosts(found, keys, "down")


def release_singletons(run_dir: RunDir, digest: str, labels: Collection[str]) -> None:
    """Release the singletons among these parts, except those that systemd or `app exec` still runs."""
    with suppress(SwitchError):  # the switch is down
        unmanaged = {each.label for each in readiness.observe(run_dir, digest).programs if not each.managed}
        client.request(run_dir, AssignSingletons(labels=sorted(set(labels) - unmanaged), release=True))


def _own_keys(stored: set[str] | None, saved: RunStatus) -> set[str]:
    """Return this host's parts. Without a stored set, they are those that it runs."""
    if stored is not None:
        return stored
    return set() if saved.ended else {row.key for row in saved.parts if row.state != status.STOPPED}


def part_set(copies: UserCopies, state: StateDir) -> PartSet:
    return PartSet([state, *(StateDir(state.run_dir, state.name, home) for home in copies.homes)])
