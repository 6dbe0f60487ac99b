"""Hosts in namespaces of their own: the kernel generator's listeners are ports of the host."""

import pytest

from system.hosts.conftest import actor_file, actor_on, hosts
from system.kernel.using import KERNEL, need_hooks
from system.service.udp import HELP

__all__ = ["actor_file", "actor_on", "hosts"]


@pytest.fixture
def udp_on(actor_on):
    """Starts actors under the default generator. They also know `udp`, `echo` and `ask`."""

    def start(host, name=None, **keywords):
        actor = actor_on(host, name, **keywords)
        actor(f"by_tcp = hear\n{HELP}\nhear = by_tcp")
        return actor

    return start


@pytest.fixture
def kernel_on(udp_on):
    """Starts actors under the kernel generator."""
    need_hooks()
    return lambda host, name=None, options=(), **keywords: udp_on(host, name, options=[*KERNEL, *options], **keywords)
