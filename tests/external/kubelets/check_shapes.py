"""Each shape runs under runc and under AppSwitch at the same time."""

from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

import pytest

from external.kubelets.lab import Lab
from external.kubelets.shapes import FAILED, SHAPES
from external.kubelets.workloads import Namespace

#: What is observed under AppSwitch where that is not what runc gives.
EXCEPTIONS = {
    # Groups hold at a pod's address and through its Service. runc ignores them.
    "group_at_pod_address": [FAILED] * 3,
}
RUNTIMES = ("runc", "appswitch")
Runs = dict[tuple[str, str], Future[Any]]


@pytest.fixture(scope="module")
def runs(lab: Lab, request: pytest.FixtureRequest) -> Iterator[Runs]:
    """Of the selected shapes. They mostly wait, so several run at a time."""

    def run(name: str, runtime: str) -> Any:
        with Namespace(lab, runtime) as space:
            return SHAPES[name][0](space)

    selected = {item.name for item in request.session.items}
    names = [name for name in SHAPES if f"test_shape[{name}]" in selected]
    pool = ThreadPoolExecutor(2 * len(RUNTIMES))
    yield {(name, runtime): pool.submit(run, name, runtime) for name in names for runtime in RUNTIMES}
    pool.shutdown(cancel_futures=True)


@pytest.mark.parametrize("name", SHAPES)
def test_shape(runs: Runs, name: str) -> None:
    expected = SHAPES[name][1]
    assert runs[name, "runc"].result() == expected
    assert runs[name, "appswitch"].result() == EXCEPTIONS.get(name, expected)


def test_at_least_25_shapes_equal_runc_and_at_most_two_differ() -> None:
    assert len(SHAPES) - len(EXCEPTIONS) >= 25
    assert len(EXCEPTIONS) <= 2
