"""A host stays a member however slowly it upgrades, and the advice for going back is true."""

from contextlib import closing

import pytest

from appswitch.table.cluster.records import UPGRADING
from appswitch.table.store import Table
from support.program import wait_until
from support.released import Versions, use

pytestmark = pytest.mark.extended

#: A sitecustomize.py with which a supervisor takes as long to resume as with thousands of programs on a busy machine.
SLOW_RESUME = """
import time
from appswitch.switch.registry import Registry
resume = Registry.resume
Registry.resume = lambda *arguments: time.sleep(8) or resume(*arguments)
"""


def test_a_host_is_not_declared_failed_during_its_upgrade(hosts, tmp_path):
    (tmp_path / "sitecustomize.py").write_text(SLOW_RESUME)
    slow, observer = lab = hosts(2)
    slow.up("--node-interface", "eth0", "--node-name", "slow", env={"PYTHONPATH": str(tmp_path)})
    observer.up("--join", slow.token())
    lab.await_members()
    slow.up("--upgrade")
    lab.await_members()
    assert "suspect" in observer.control("events").stdout
    assert f"({slow.address}) failed" not in observer.describe()
    with closing(Table(str(observer.run_dir / "table"), readonly=True)) as table:
        wait_until(lambda: not table.records.get(UPGRADING, "", "slow"), lambda: "the end of the announcement")


def test_programs_that_an_older_release_cannot_adopt_are_recovered_as_advised(
    hosts, actor_on, appswitch_command, public
):
    [host] = hosts(1)
    host.up()
    actor_on(host, "web")("greet(listen(80), 'hello')")
    assert "stop it before you downgrade" in host.cli("down", "--force")
    use(host, Versions(appswitch_command, public, too_old=True).released)
    host.up()
    assert not host.services("web")
    host.cli("down")
    use(host, appswitch_command)
    host.up()
    assert actor_on(host)("outcome('web', 80)") == "hello"
