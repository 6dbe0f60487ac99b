"""One switch for the tests of one host, and hosts for the others."""

from system.hosts.conftest import actor_on, hosts, pair
from system.service.conftest import own_actor
from system.service.sharing import actor, actor_file, idle, shared, shared_mode

__all__ = ["actor", "actor_file", "actor_on", "hosts", "idle", "own_actor", "pair", "shared", "shared_mode"]
