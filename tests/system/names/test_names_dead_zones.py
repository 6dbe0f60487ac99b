"""A zone that no resolver answers for affects no lookup of another zone."""

import shutil
from contextlib import closing

import pytest

from support import modes
from support.internet import RESOLVER, Internet
from system.names.resolvers import SOURCES

pytestmark = [pytest.mark.slow, pytest.mark.same_without_core]
PRIVATE = "10.0.0.5"


class InternetWithDeadZone(Internet):
    def _answer(self, query, records):
        is_dead = b"\4dead\4test" in query
        return b"" if is_dead else super()._answer(query, records)  # the relay ignores an empty datagram


def test_a_programs_queries_for_a_dead_zone_delay_none_of_its_others(appswitch_command, python, public):
    if modes.MYSELF.uid != 0:
        pytest.skip("network namespaces for hosts need root")
    with closing(InternetWithDeadZone(appswitch_command)) as internet:
        [host] = internet
        internet.records["wiki.corp.test"] = [PRIVATE]
        host.resolv_conf.write_text(f"nameserver {RESOLVER}\noptions timeout:30\n")
        host.up()
        program = shutil.copy(SOURCES / "after_dead_zone.py", public)
        assert host.check([python, program, "wiki.corp.test"], status=0).stdout.split() == [PRIVATE, "False"]
