"""`app up` warns of changed variables only if a restart would apply what the user has changed."""

import pytest

from system.app.fixtures import folder_on, own_host

__all__ = ["folder_on", "own_host"]

pytestmark = pytest.mark.slow


def test_a_login_shell_is_not_compared_with_the_service_that_started_a_part(own_host, folder_on):
    shop = folder_on(own_host, "shop", '[db]\nrun = "SERVE 5432 $DEBUG"')
    shop.app("up", "-d", env={"INVOCATION_ID": "1"})
    login = {"TERM": "xterm", "PATH": f"{own_host.environment()['PATH']}:/usr/games", "MAIL": "/var/mail/shop"}

    assert "warning" not in shop.app("up", "-d", env=login).stderr
    assert "warning: DEBUG changed after the start of db" in shop.app("up", "-d", env=login | {"DEBUG": "1"}).stderr
    shop.app("down")
