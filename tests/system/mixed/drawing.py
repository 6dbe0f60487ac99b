"""Draws a history from a seed, without a cluster. Odd seeds give secure clusters.

A history is a shuffled list of episodes, each of which ends with a check. Most make changes on one host and then
disturb that host, because that is how unsaved state shows.
"""

import copy
import itertools
import random
from collections.abc import Callable
from functools import partial

from system.mixed import changes, expectations, failures
from system.mixed.checks import Check
from system.mixed.history import CreateCluster
from system.mixed.model import APPLICATION, HOSTS, IPV6_NAME, NAMES, PART_PORTS, SITES, Model, Program, Selector
from system.mixed.operation import Operation

_FEWEST_PROGRAMS = 5
_TAGS = (("tier", "x"), ("tier", "y"), ("group", "1"))


def draw(seed: int) -> list[Operation]:
    return _Episodes(seed).history()


class _Choices:
    """Draws single operations for a host. They may be impossible."""

    def __init__(self, generator: random.Random, model: Model) -> None:
        self._random = generator
        self._pick = generator.choice
        self._model = model
        self._ids = (f"p{number}" for number in itertools.count(1))

    def chance(self, probability: float) -> bool:
        return self._random.random() < probability

    def change(self, host: str) -> Operation:
        program = self._program(host)
        destination = self._pick([*NAMES, APPLICATION, *SITES])
        weighted: list[tuple[float, Callable[[], Operation]]] = [
            (3, lambda: self.run(host)),
            (2, lambda: self.deploy(host)),
            (2, lambda: self.tag(host)),
            (2, lambda: self.allow(host)),
            (4, self.policy),
            (1, lambda: changes.Stop(program.id)),
            (1, lambda: changes.Kill(program.id)),
            (1.5, lambda: changes.Listen(program.id, not program.is_listening)),
            (4, lambda: changes.SetHealth(program.id, not program.is_healthy)),
            (2, lambda: changes.Drain(self._pick([program.id, program.name]), not program.is_drained)),
            (4, lambda: changes.DrainHost(host, on=self.chance(0.25))),
            (2, lambda: changes.AddFault(host, destination, cut=self.chance(0.6))),
            (3, lambda: changes.ClearFaults(host)),
        ]
        weights, makers = zip(*weighted, strict=True)
        return self._random.choices(makers, weights)[0]()

    def run(self, host: str, *, with_list: bool = False) -> changes.Run:
        run = changes.Run(next(self._ids), host, self._pick(NAMES))
        run.generator = self._pick(["seccomp", "seccomp", "ptrace"] + ([] if with_list else ["kernel", "kernel"]))
        run.tags = dict([self._pick(_TAGS)] if self.chance(0.4) else [])
        run.egress = self._pick(["allow", "gateway"])
        run.health = self._pick(["", "", "http", "cmd"])
        if run.name != IPV6_NAME:
            run.published_at = self._pick(["", "host", "gateways"])
        options = ["--balance=spread", "--balance=hash", "--balance=random"]
        if run.generator != "kernel":
            options += ["--balance=least-connections", "--transport=tcp", "--transport=unix"]
            if with_list or self.chance(0.3):
                run.allow_list = self._random.sample(SITES, self._random.randint(0, len(SITES)))
            elif self.chance(0.1):
                run.egress = "deny"
        run.options = [self._pick(options)] if self.chance(0.5) else []
        return run

    def deploy(self, host: str) -> Operation:
        return changes.Deploy(next(self._ids), host, self._pick(list(PART_PORTS)))

    def tag(self, host: str) -> Operation:
        program = self._program(host)
        key, value = self._pick(_TAGS)
        target = program.name if self.chance(0.3) else program.id
        return changes.Tag(target, key, "" if program.tags.get(key) == value else value)

    def allow(self, host: str) -> Operation:
        return changes.Allow(self._program(host).id, self._pick(SITES), on=self.chance(0.5))

    def policy(self) -> changes.ApplyPolicy:
        policy = changes.ApplyPolicy(self._pick(["allow", "allow", "group"]), cut=self.chance(0.6))
        if self.chance(0.3):
            policy.rules.append({"from": {}, "to": {"domain": self._pick(SITES)}, "action": "allow"})
            policy.rules.append({"from": {}, "to": {"outside": True}, "action": "deny"})
        for _ in range(self._random.randint(1, 3)):
            protocol = {"protocol": self._pick(expectations.PROTOCOLS)} if self.chance(0.25) else {}
            action = self._pick(["deny", "deny", "deny", "allow", "audit"])
            policy.rules.append({"from": self._selector(), "to": self._selector() | protocol, "action": action})
        if self.chance(0.35):
            policy.owners = {self._pick(NAMES): sorted(self._random.sample(HOSTS, 2))}
        return policy

    def restart(self, host: str) -> Operation:
        """Return a failure that leaves the host with only what it has saved."""
        return self._pick([failures.Down(host), failures.Upgrade(host), failures.Crash(host, "supervisor")])

    def crash(self, host: str) -> Operation:
        return failures.Crash(host, self._pick(failures.ROLES))

    def exhaustion(self, host: str) -> Operation:
        return failures.ExhaustDescriptors(host, self._pick(failures.ROLES), self._pick([0, 0, 1, 3]))

    def _program(self, host: str) -> Program:
        return self._pick(self._model.programs_on(host) or list(self._model.programs.values()))

    def _selector(self) -> Selector:
        name = {"name": self._pick([*NAMES, APPLICATION])}
        tag = {"tag": "=".join(self._pick(_TAGS))}
        return self._pick([name, name, tag, {"host": self._pick(HOSTS)}, {"outside": True}, {}])


class _Episodes:
    def __init__(self, seed: int) -> None:
        self._random = random.Random(seed)
        self._model = Model()
        self._choices = _Choices(self._random, self._model)
        self._history: list[Operation] = []
        self._add(CreateCluster, seed % 2 == 1)

    def history(self) -> list[Operation]:
        choices = self._choices
        for host in HOSTS * 2:
            self._add(choices.run, host)
        self._add(choices.deploy, self._random.choice(HOSTS))
        self._add(Check)
        episodes = [
            self._cut,
            self._tag_and_allow_then_restart,
            partial(self._changes_then, choices.restart),
            partial(self._changes_then, choices.crash),
            partial(self._changes_then, choices.crash),
            partial(self._changes_then, failures.ChangeAddress),
            partial(self._changes_during, failures.Down),
            partial(self._changes_during, failures.Isolate),
            partial(self._changes_during, choices.exhaustion),
        ]
        self._random.shuffle(episodes)
        for episode in episodes:
            host = self._random.choice(HOSTS)
            while len(self._model.programs) < _FEWEST_PROGRAMS or not self._model.programs_on(host):
                self._add(choices.run, host)
            episode(host)
            if self._model.outage:
                self._add(failures.Recover)
            self._add(Check)
        return self._history

    def _add(self, make: Callable[..., Operation], *arguments: object) -> None:
        """Draw until an operation is possible, and append it."""
        operation = make(*arguments)
        while not operation.is_possible(self._model):
            operation = make(*arguments)
        operation.apply(self._model)
        self._history.append(operation)

    def _changes_then(self, failure: Callable[[str], Operation], host: str) -> None:
        for _ in range(2):
            self._add(self._choices.change, host)
        if self._choices.chance(0.25):
            self._add(Check)
        self._add(failure, host)

    def _changes_during(self, outage: Callable[[str], Operation], host: str) -> None:
        self._add(outage, host)
        for other in (host, self._random.choice(HOSTS)):
            self._add(lambda preferred: self._choices.change(self._random.choice([preferred] * 9 + [*HOSTS])), other)
        self._add(Check)

    def _tag_and_allow_then_restart(self, host: str) -> None:
        """Change two programs, because saving one change of a program would save its other change too."""
        if all(program.allow_list is None for program in self._model.programs_on(host)):
            self._add(partial(self._choices.run, with_list=True), host)
        if len(self._model.programs_on(host)) < 2:
            self._add(self._choices.run, host)
        self._add(self._choices.allow, host)
        changed = self._model.programs[self._history[-1].program]
        tags = iter(partial(self._choices.tag, host), None)
        self._add(next, (tag for tag in tags if changed not in self._model.select(tag.target)))
        self._add(self._choices.restart, host)

    def _cut(self, _host: str) -> None:
        """Apply a policy that cuts a TCP connection, if one of a hundred does."""
        for _ in range(100):
            policy = self._choices.policy()
            policy.cut = True
            if forbids_a_connection(self._model, policy):
                break
        self._add(lambda: policy)


def forbids_a_connection(model: Model, policy: changes.ApplyPolicy) -> bool:
    """Return whether the policy forbids a program's TCP connection that works now."""
    after = copy.deepcopy(model)
    policy.apply(after)
    return any(
        expectations.of_probe(model, probe).must_answer and not expectations.of_probe(after, probe).permitted
        for probe in expectations.probes(model)
        if probe.protocol == "tcp" and not probe.entrance
    )
