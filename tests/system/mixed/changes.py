"""The operations that users and their programs make on purpose."""

import json
from dataclasses import dataclass, field
from typing import Any

from support import policies
from support.program import DEADLINE
from system.mixed import expectations
from system.mixed.cluster import Cluster, has_exited
from system.mixed.model import (
    ADMIN,
    APPLICATION,
    IPV6_NAME,
    PART_PORTS,
    PORT,
    PUBLISHED_PORTS,
    Connection,
    Model,
    Policy,
    Probe,
    Program,
    Selector,
    Verdict,
)
from system.mixed.operation import Operation

_HEALTH_TIMING = ("--health-interval=2", "--health-failures=1", "--health-successes=1")


def _takes_commands(model: Model, target: str) -> bool:
    """Return whether a command can reach the program with this ID, or all programs with this name."""
    if target in model.programs:
        return model.is_serving(model.programs[target].host)
    return bool(model.select(target)) and model.outage is None


def _may_change_access(model: Model) -> bool:
    """An outage admits one change of the policy or a tag. With two, a late `--cut` would depend on their arrival."""
    return model.outage is None or not (model.outage.has_missed_change or model.outage.kind == "exhausted")


def _note_change_of_access(model: Model) -> None:
    if model.outage:
        model.outage.has_missed_change = True


@dataclass
class Run(Operation):
    """Starts a program. `options` are further ones of `run`, which must make no difference to the model."""

    program: str
    host: str
    name: str
    generator: str = "seccomp"
    tags: dict[str, str] = field(default_factory=dict)
    egress: str = "allow"
    allow_list: list[str] | None = None
    health: str = ""
    published_at: str = ""
    options: list[str] = field(default_factory=list)

    def is_possible(self, model: Model) -> bool:
        if model.outage_of(self.host) == "down" or model.is_outdated(self.host):
            return False
        return model.policy.grants(self.name, self.host)

    def perform(self, cluster: Cluster, model: Model) -> None:
        actor = cluster.new_actor(self.program, "::" if self.name == IPV6_NAME else "0.0.0.0", PORT)
        options = ["--name", self.name, "--generator", self.generator, "--egress", self.egress, *self.options]
        options += [f"--tag={key}={value}" for key, value in self.tags.items()]
        if self.name == IPV6_NAME:
            options += ["--ip", "fd00:9::6"]
        if self.allow_list is not None:
            options += ["--egress-allow", " ".join(self.allow_list) or "none"]
        if self.health:
            check = "http:/" if self.health == "http" else f"cmd:test ! -e {actor.unhealthy_file}"
            options += ["--health", check, *_HEALTH_TIMING]
        if self.published_at:
            ports = f"{PUBLISHED_PORTS[self.name, self.published_at]}:{PORT}"
            options += ["--expose", ports]
            if self.published_at == "gateways":
                options += ["--expose", f"{ports}/udp", "--at", "gateways"]
        run = cluster.run if model.is_serving(self.host) else cluster.try_to_run
        run(self.host, actor, options)

    def apply(self, model: Model) -> None:
        model.programs[self.program] = Program(
            self.program,
            self.host,
            self.name,
            generator=self.generator,
            tags=dict(self.tags),
            egress=self.egress,
            allow_list=None if self.allow_list is None else set(self.allow_list),
            health=self.health,
            published_at=self.published_at,
        )
        if not model.is_serving(self.host):
            model.outage.starting.add(self.program)


@dataclass
class Deploy(Operation):
    """Starts a part of the application on one host, or replaces it there."""

    program: str
    host: str
    part: str

    def is_possible(self, model: Model) -> bool:
        if self.host in model.drained_hosts:
            return False  # `app up` exits with 1, and says that the new part is draining
        # `app up` waits until the host's other part is ready too.
        parts = [program for program in model.programs_on(self.host) if program.part]
        return model.is_serving(self.host) and all(program.is_listening for program in parts)

    def perform(self, cluster: Cluster, model: Model) -> None:
        actor = cluster.new_actor(self.program, "0.0.0.0", PART_PORTS[self.part])
        commands = cluster.parts[self.host]
        commands[self.part] = actor.argv
        text = f'name = "{APPLICATION}"\n'
        for part, port in PART_PORTS.items():
            text += f"[{part}]\nrun = {json.dumps(commands.get(part, 'false'))}\nready = {port}\ninstances = 1\n"
        (cluster.hosts[self.host].work / "app.toml").write_text(text)
        cluster.command(self.host, "app", "up", "-d", "--only", self.part)
        assert actor.has_started(DEADLINE), f"`app up` has not started {self.program}"

    def apply(self, model: Model) -> None:
        for program in model.programs_on(self.host):
            if program.part == self.part:
                model.remove(program.id)
        model.programs[self.program] = Program(self.program, self.host, APPLICATION, part=self.part)


@dataclass
class Stop(Operation):
    program: str

    def is_possible(self, model: Model) -> bool:
        return _takes_commands(model, self.program)

    def perform(self, cluster: Cluster, model: Model) -> None:
        program = model.programs[self.program]
        pid = cluster.actors[self.program].pid
        if program.part:
            cluster.command(program.host, "app", "down", "--timeout=2", program.part)
        else:
            cluster.command(program.host, "stop", "--drain=1", f"--pid={pid}")
        assert has_exited(pid), f"{self.program} still runs after its stop"

    def apply(self, model: Model) -> None:
        model.remove(self.program)


@dataclass
class Kill(Operation):
    """Kills a program, and leaves it a zombie."""

    program: str

    def is_possible(self, model: Model) -> bool:
        return self.program in model.programs and not (model.outage and self.program in model.outage.starting)

    def perform(self, cluster: Cluster, model: Model) -> None:
        cluster.kill(model.programs[self.program].host, cluster.actors[self.program].pid)

    def apply(self, model: Model) -> None:
        model.remove(self.program)


@dataclass
class Listen(Operation):
    """Has a program close its ports, which needs no switch, or open them again."""

    program: str
    on: bool

    def is_possible(self, model: Model) -> bool:
        is_able = _takes_commands(model, self.program) if self.on else Kill(self.program).is_possible(model)
        return is_able and model.programs[self.program].is_listening != self.on

    def perform(self, cluster: Cluster, model: Model) -> None:
        cluster.actors[self.program].call("listen", self.on)

    def apply(self, model: Model) -> None:
        model.programs[self.program].is_listening = self.on


@dataclass
class SetHealth(Operation):
    program: str
    healthy: bool

    def is_possible(self, model: Model) -> bool:
        return any(program.health and program.is_healthy != self.healthy for program in model.select(self.program))

    def perform(self, cluster: Cluster, model: Model) -> None:
        file = cluster.actors[self.program].unhealthy_file
        if self.healthy:
            file.unlink()
        else:
            file.touch()

    def apply(self, model: Model) -> None:
        model.programs[self.program].is_healthy = self.healthy


@dataclass
class Drain(Operation):
    """Drains or undrains one program, or those of a name on all hosts."""

    target: str
    on: bool

    def is_possible(self, model: Model) -> bool:
        has_effect = any(program.is_drained != self.on for program in model.select(self.target))
        return has_effect and _takes_commands(model, self.target)

    def perform(self, cluster: Cluster, model: Model) -> None:
        verb = "drain" if self.on else "undrain"
        if program := model.programs.get(self.target):
            cluster.command(program.host, verb, f"--pid={cluster.actors[program.id].pid}")
        else:
            cluster.command(ADMIN, verb, self.target)

    def apply(self, model: Model) -> None:
        for program in model.select(self.target):
            program.is_drained = self.on


@dataclass
class DrainHost(Operation):
    host: str
    on: bool

    def is_possible(self, model: Model) -> bool:
        return model.is_serving(self.host) and (self.host in model.drained_hosts) != self.on

    def perform(self, cluster: Cluster, model: Model) -> None:
        cluster.command(self.host, "drain" if self.on else "undrain", "--host", ".")

    def apply(self, model: Model) -> None:
        model.drained_hosts ^= {self.host}


@dataclass
class Tag(Operation):
    """Sets a tag of one program, or of those of a name on all hosts. An empty value removes it."""

    target: str
    key: str
    value: str

    def is_possible(self, model: Model) -> bool:
        has_effect = any(program.tags.get(self.key, "") != self.value for program in model.select(self.target))
        return has_effect and _takes_commands(model, self.target) and _may_change_access(model)

    def perform(self, cluster: Cluster, model: Model) -> None:
        change = f"{self.key}={self.value}" if self.value else f"{self.key}-"
        if program := model.programs.get(self.target):
            cluster.command(program.host, "tag", str(cluster.number_of(program.host, program.id)), change)
        else:
            cluster.command(ADMIN, "tag", "--all-hosts", self.target, change)

    def apply(self, model: Model) -> None:
        _note_change_of_access(model)
        for program in model.select(self.target):
            if self.value:
                program.tags[self.key] = self.value
            else:
                program.tags.pop(self.key, None)


@dataclass
class Allow(Operation):
    """Adds a site to a program's allow list, or removes it."""

    program: str
    site: str
    on: bool

    def is_possible(self, model: Model) -> bool:
        if not _takes_commands(model, self.program):
            return False
        allow_list = model.programs[self.program].allow_list
        return allow_list is not None and (self.site in allow_list) != self.on

    def perform(self, cluster: Cluster, model: Model) -> None:
        host = model.programs[self.program].host
        number = cluster.number_of(host, self.program)
        cluster.command(host, "allow", str(number), *([] if self.on else ["--remove"]), self.site)

    def apply(self, model: Model) -> None:
        model.programs[self.program].allow_list ^= {self.site}
        if not self.on:
            model.cut(lambda connection: connection.probe != Probe(self.program, "udp", self.site))


@dataclass
class ApplyPolicy(Operation):
    default: str
    rules: list[dict[str, Any]] = field(default_factory=list)
    owners: dict[str, list[str]] = field(default_factory=dict)
    cut: bool = False

    def is_possible(self, model: Model) -> bool:
        return not model.outage_of(ADMIN) and _may_change_access(model)

    def perform(self, cluster: Cluster, model: Model) -> None:
        text = f"# Version {model.policy_version + 1}\ndefault = '{self.default}'\n"
        for rule in self.rules:
            text += policies.rule(rule["action"], _as_toml(rule["from"]), _as_toml(rule["to"]))
        for name, hosts in self.owners.items():
            text += policies.owner(_as_toml({"name": name}), _as_toml({"host": hosts}))
        file = cluster.folder / "policy.toml"
        file.write_text(text)
        options = ["--cut"] if self.cut else []
        may_be_partial = model.outage or (self.cut and model.has_half_open_connections)
        cluster.command(ADMIN, "policy", "apply", str(file), *options, statuses=(0, 3) if may_be_partial else (0,))

    def apply(self, model: Model) -> None:
        def may_stay(connection: Connection) -> Verdict:
            probe = connection.probe
            return model.policy.verdict(model.party(probe.client), model.party(connection.server), probe.protocol)

        _note_change_of_access(model)
        model.policy = Policy(self.default, self.rules, self.owners)
        model.policy_version += 1
        if self.cut:
            model.cut(may_stay)


def _as_toml(selector: Selector) -> str:
    return ", ".join(f"{key} = {json.dumps(value)}" for key, value in selector.items())


@dataclass
class AddFault(Operation):
    host: str
    to: str
    cut: bool = False

    def is_possible(self, model: Model) -> bool:
        return model.is_serving(self.host) and self.to not in model.faults[self.host]

    def perform(self, cluster: Cluster, model: Model) -> None:
        options = ["--cut"] if self.cut else []
        cluster.command(self.host, "fault", "add", "--to", self.to, "--refuse", "--for=24h", *options)

    def apply(self, model: Model) -> None:
        clients = {program.id for program in model.programs_on(self.host)}

        def may_stay(connection: Connection) -> Verdict:
            probe = connection.probe
            return probe.client not in clients or probe.name != self.to or expectations.fault_verdict(model, probe)

        model.faults[self.host].add(self.to)
        if self.cut:
            model.cut(may_stay)


@dataclass
class ClearFaults(Operation):
    host: str

    def is_possible(self, model: Model) -> bool:
        return model.is_serving(self.host) and bool(model.faults[self.host])

    def perform(self, cluster: Cluster, model: Model) -> None:
        cluster.command(self.host, "fault", "clear")

    def apply(self, model: Model) -> None:
        model.faults[self.host].clear()
