import pytest

from system.hosts.conftest import actor_file, actor_on, hosts, udp_on

__all__ = ["actor_file", "actor_on", "hosts", "udp_on"]


@pytest.fixture
def program_on(udp_on):
    def start(*arguments, **keywords):
        actor = udp_on(*arguments, **keywords)
        actor("def visit(host, port): return outcome_of(lambda: read_all(call(host, port)))")
        return actor

    return start
