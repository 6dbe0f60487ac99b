"""Hosts in namespaces of their own."""

from system.app.fixtures import folder_on
from system.kernel.conftest import actor_file, actor_on, hosts, kernel_on, udp_on

__all__ = ["actor_file", "actor_on", "folder_on", "hosts", "kernel_on", "udp_on"]
