"""`instances.NAME` under a policy with owners."""

import pytest

from support.policies import apply, owner
from support.program import wait_until

pytestmark = pytest.mark.slow


def test_a_program_that_has_lost_its_name_is_not_listed(hosts, actor_on):
    one, two = lab = hosts(2)
    lab.up()
    for host in lab:
        actor_on(host, "db")("listener = listen(80)")
    client = actor_on(one)
    client("from socket import gethostbyname_ex")

    def listed():
        return set(client("gethostbyname_ex('instances.db')[2]"))

    wait_until(lambda: len(listed()) == 2, lambda: str(listed()))
    [name] = [row["name"] for row in two.members() if row["own"]]
    apply(one, owner("name = 'db'", f"host = '{name}'"))
    wait_until(lambda: len(listed()) == 1, lambda: str(listed()))
