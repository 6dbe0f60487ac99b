"""The switches of these tests have the compiled core, also in a run that leaves it out elsewhere."""

import pytest

from support import needs
from system.hosts.conftest import actor_file, actor_on, hosts, pair

__all__ = ["actor_file", "actor_on", "hosts", "pair"]


@pytest.fixture(scope="module", autouse=True)
def _with_core():
    needs.need("gcc")
    if "python3-dev" in needs.left_out():
        pytest.skip("python3-dev could not be installed")
    with pytest.MonkeyPatch.context() as patch:
        patch.delenv("APPSWITCH_WITHOUT", raising=False)
        yield
