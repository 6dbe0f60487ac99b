"""Web, App and DB, on one host and on three, from the same file: what `make check WHAT=demo-cluster` shows."""

import shutil
from concurrent.futures import ThreadPoolExecutor

import demo_cluster
import pytest

from support import modes
from support.needs import need

pytestmark = [pytest.mark.extended, pytest.mark.starts_first]


def test_figure_1(capsys: pytest.CaptureFixture[str]) -> None:
    if modes.MYSELF.uid != 0:
        pytest.skip("network namespaces for hosts need root")
    for program in ("redis-server", "curl"):
        need(program)
    assert shutil.which("python3")
    with ThreadPoolExecutor() as pool:  # at the same time, for much of each is waiting
        for figure in [pool.submit(demo_cluster.on_one_host), pool.submit(demo_cluster.on_three_hosts)]:
            figure.result()
    assert capsys.readouterr().out.count("  ok: ") == 5 + 9
