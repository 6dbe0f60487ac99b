"""Prints, reads and plays a history, which is a list of operations with one line of JSON for each."""

import inspect
import json
import time
from collections.abc import Iterable, Iterator
from dataclasses import asdict, dataclass

from system.mixed import changes, failures
from system.mixed.checks import Check
from system.mixed.cluster import Cluster
from system.mixed.model import Model
from system.mixed.operation import Operation

_LINE_START = '{"op":'


@dataclass
class CreateCluster(Operation):
    """The first step of every history."""

    secure: bool

    def is_possible(self, model: Model) -> bool:
        return True

    def perform(self, cluster: Cluster, model: Model) -> None:
        cluster.up(self.secure)

    def apply(self, model: Model) -> None:
        model.is_secure = self.secure


OPERATIONS = {
    each.__name__: each
    for each in (CreateCluster, Check, *vars(changes).values(), *vars(failures).values())
    if isinstance(each, type) and issubclass(each, Operation) and not inspect.isabstract(each)
}


def line_of(operation: Operation) -> str:
    return json.dumps({"op": type(operation).__name__, **asdict(operation)})


def parse(text: str) -> list[Operation]:
    """Return the last history in a test's output. Other lines are ignored."""
    history: list[Operation] = []
    for line in text.splitlines():
        if _LINE_START in line:
            fields = json.loads(line[line.index(_LINE_START) :])
            operation = OPERATIONS[fields.pop("op")](**fields)
            if isinstance(operation, CreateCluster):
                history.clear()
            history.append(operation)
    if not history or not isinstance(history[0], CreateCluster):
        raise ValueError("a history must begin with CreateCluster: copy that line of the test's output too")
    return history


def steps(history: Iterable[Operation], model: Model) -> Iterator[Operation]:
    """Yield each operation, and then apply it. Impossible ones are skipped, so that lines can be deleted."""
    for operation in history:
        if operation.is_possible(model):
            yield operation
            operation.apply(model)


def play(history: Iterable[Operation], cluster: Cluster) -> None:
    """Print and perform each operation. Raises AssertionError at the first violation."""
    model = Model()
    played = []
    for operation in steps(history, model):
        print(time.strftime("%T"), line_of(operation), flush=True)
        operation.perform(cluster, model)
        played.append(operation)
    checks = played.count(Check())
    print(f"No violation in {len(played) - checks} operations, {checks} checks and {cluster.probe_count} probes.")
