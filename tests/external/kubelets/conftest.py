from collections.abc import Iterator

import pytest

from external.kubelets.lab import Lab
from external.kubelets.workloads import Namespace


@pytest.fixture(scope="session")
def lab() -> Iterator[Lab]:
    with Lab() as made:
        made.install()
        yield made
        for node in made.nodes:
            assert "Traceback" not in (log := node.sh("cat /run/appswitch/switch.log")), log


@pytest.fixture
def space(lab: Lab) -> Iterator[Namespace]:
    with Namespace(lab) as made:
        yield made
