"""Hosts in namespaces of their own."""

from system.kernel.conftest import actor_file, actor_on, hosts, kernel_on, udp_on

__all__ = ["actor_file", "actor_on", "hosts", "kernel_on", "udp_on"]
