"""The core is the paper's design: it runs Figure 1 with no feature loaded, and refuses whatever needs one."""

import re
import shutil
import sys
from pathlib import Path

import pytest

from appswitch.control.errors import SwitchError
from appswitch.control.requests import GetTrustStatus
from support.hosts import Host
from support.needs import need
from support.program import wait_until
from system.hosts.clusters import NODE, await_members

pytestmark = pytest.mark.slow

CORE_ALONE = Path(__file__).parent / "src/core_alone.py"
FIGURE = Path(__file__).parents[3] / "examples/figure1"
ANSWER = re.compile(r"web (\d+), app (\d+), visit (\d+)\n")


def up_without_features(host: Host, *options: str) -> None:
    command = host.start([sys.executable, str(CORE_ALONE), *options], "up", host.mode.switch_owner)
    assert command.wait() == 0, command


def test_figure_1_runs_on_three_hosts(hosts) -> None:
    one, two, three = lab = hosts(3)
    up_without_features(one, *NODE)
    for host in (two, three):
        up_without_features(host, "--join", one.token(), "--timings", "local")
    await_members(list(lab))
    for host in lab:
        shutil.copytree(FIGURE, host.work, dirs_exist_ok=True)

    webs = [host.run([sys.executable, "web.py"], name="shop", tags=["group=1"]) for host in (one, two)]
    apps = [host.run([sys.executable, "app.py"], name="shop", tags=["group=1", "group=2"]) for host in (two, three)]
    three.run([need("redis-server"), "--save", "", "--bind", "0.0.0.0"], name="shop", tags=["group=2"])
    for host in lab:
        for port, count in ((80, 2), (8080, 2), (6379, 1)):
            wait_until(lambda h=host, p=port, n=count: len(h.services("shop", p)) == n, host.describe)

    def get(path: str, times: int = 1) -> str:
        urls = [f"http://shop{path}"] * times
        return three.check([need("curl"), "--silent", *urls], tags=["group=1"], status=0).stdout

    visits = [tuple(map(int, numbers)) for numbers in ANSWER.findall(get("/", 12))]
    assert {web for web, _, _ in visits} == {web.pid for web in webs}
    assert {app for _, app, _ in visits} == {app.pid for app in apps}
    assert [visit for _, _, visit in visits] == list(range(1, 13))
    assert "Permission denied" in get("/database")


@pytest.mark.extended
def test_what_needs_a_feature_is_refused(hosts) -> None:
    [host] = hosts(1)
    up_without_features(host)
    host.check(["true"], name="web", status=0)
    opened = host.check(["true"], name="web", options=["--open", "8000"])
    assert opened.returncode != 0
    assert "this switch runs without opened ports" in opened.stderr
    with pytest.raises(SwitchError, match="without the feature that answers the request"):
        host.request(GetTrustStatus())
