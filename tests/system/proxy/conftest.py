"""One internet for the tests of a file. Its host runs an ordinary user's own switch."""

from system.grants.conftest import actor_file, actor_on, internet

__all__ = ["actor_file", "actor_on", "internet"]
