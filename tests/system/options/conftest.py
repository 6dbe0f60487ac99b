"""Hosts, programs and application folders for the tests of single options."""

from system.app.fixtures import folder_on, own_host
from system.forward.conftest import forward
from system.hosts.conftest import actor_file, actor_on, hosts

__all__ = ["actor_file", "actor_on", "folder_on", "forward", "hosts", "own_host"]
