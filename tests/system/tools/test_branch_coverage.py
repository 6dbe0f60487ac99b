"""`make coverage` agrees with coverage.py's own tracer, and counts what the switch's processes run."""

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from branch_coverage import recording, report

from support import modes, upgrading
from support.switch import Switch

pytestmark = pytest.mark.tooling

TOOLS = Path(__file__).parents[3] / "tools"
#: For each process, a module with a function that only this process calls.
ONLY_IN = {
    "keeper": ("switch/keeper.py", "Keeper._watch"),
    "supervisor": ("switch/supervisor/programs/programs.py", "Programs.admit"),
    "worker": ("trap/calls/listen.py", "listen"),
    "relay": ("relay/dns/queries.py", "DnsQueries.resolve"),
    "run": ("launch/execution.py", "exec_program"),
}


@pytest.fixture
def sample(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return a copy of src/branches.py in the current folder."""
    monkeypatch.chdir(tmp_path)
    return Path(shutil.copy(Path(__file__).with_name("src") / "branches.py", tmp_path))


def measure(*arguments: str, append: bool = False) -> subprocess.CompletedProcess[str]:
    """Run Python with these arguments, and measure the current folder."""
    tool = [sys.executable, "-m", "branch_coverage", "--package=.", "--output=.", *["--append"] * append]
    environment = os.environ | {"PYTHONPATH": str(TOOLS)}
    return subprocess.run([*tool, "--", sys.executable, *arguments], env=environment, stdout=subprocess.PIPE, text=True)


def missed() -> tuple[Any, Any]:
    file = json.loads(Path("coverage.json").read_text())["files"]["branches.py"]
    return file["missing_lines"], file["missing_branches"]


@pytest.mark.parametrize("number", "012")
def test_the_same_lines_and_branches_are_missed_as_under_the_tracer(sample: Path, number: str) -> None:
    output = subprocess.check_output([sys.executable, "-m", "coverage", "run", "--branch", sample, number], text=True)
    subprocess.run([sys.executable, "-m", "coverage", "json"], check=True)
    expected = missed()
    done = measure("-m", "branches", number)
    assert (done.returncode, missed()) == (0, expected)
    assert done.stdout.startswith(output)


def test_runs_add_up_until_a_module_is_edited(sample: Path) -> None:
    for number in "012":
        done = measure("-m", "branches", number, append=True)
    assert missed() == ([], [])
    assert done.stdout.splitlines()[-2].split()[::3] == ["total", "100.0%", "100.0%"]
    sample.write_text(f"{sample.read_text()}# edited\n")
    assert " 0.0%" in measure("-c", "", append=True).stdout


def test_a_killed_process_is_counted_and_no_probe_stays(sample: Path) -> None:
    done = measure("-S", "-c", "import branches, os; os.kill(os.getpid(), 9)", "0")
    assert done.returncode != 0
    assert len(sample.read_text().splitlines()) not in missed()[0]
    assert Path("html/index.html").exists()
    assert not list(sample.parent.rglob("*.pyc"))


@pytest.mark.parametrize("mode", [modes.MODES[1]], ids=str)
def test_each_process_of_an_ordinary_users_switch_is_counted(
    new_switch: Callable[..., Switch], public: Path, python: str, tmp_path: Path
) -> None:
    place = upgrading.install(public / "measured", "0.5.0")
    modules = {process: place / "appswitch" / file for process, (file, _) in ONLY_IN.items()}
    results = recording.Results(tmp_path / "reached.json")

    def has_run(process: str) -> bool:
        report.to_coverage([modules[process]], results).json_report(outfile=str(tmp_path / "report.json"))
        [file] = json.loads((tmp_path / "report.json").read_text())["files"].values()
        return bool(file["functions"][ONLY_IN[process][1]]["executed_lines"])

    switch = new_switch(env={"PYTHONPATH": str(place), "APPSWITCH_WITHOUT": "core,launcher"})
    program = "import socket; server = socket.create_server(('', 8000)); socket.gethostbyname('web')"
    with recording.record(modules.values(), results):
        switch.up()
        switch.check([python, "-c", program], name="web", status=0)
    assert [process for process in ONLY_IN if not has_run(process)] == []
