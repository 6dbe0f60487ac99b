from system.hosts.conftest import actor_file, actor_on, hosts, udp_on

__all__ = ["actor_file", "actor_on", "hosts", "udp_on"]
