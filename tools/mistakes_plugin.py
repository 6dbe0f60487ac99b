"""The pytest plugin of mistakes.py: writes a JSON line per test, with its outcome and the mutation sites it reached."""

import json
import os
from pathlib import Path

import hypothesis
import pytest

_REACHED = Path("/tmp/reached")
#: A test's timeout is this many seconds, plus this multiple of its duration without a mutation.
_BASE_TIMEOUT, _TIMEOUT_FACTOR = 20, 5


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--chosen", type=Path, help="outcomes of an earlier run: run these tests, until one fails")


@pytest.hookimpl(trylast=True)
def pytest_configure(config: pytest.Config) -> None:
    _REACHED.mkdir()
    _REACHED.chmod(0o777)
    # One failing example is enough: shrinking it can take minutes.
    phases = [hypothesis.Phase.explicit, hypothesis.Phase.generate]
    hypothesis.settings.register_profile("mistakes", hypothesis.settings(), phases=phases, report_multiple_bugs=False)
    hypothesis.settings.load_profile("mistakes")
    config.pluginmanager.register(_Outcomes(config.rootpath / "outcomes.jsonl", config.option.chosen))


def _take_marks() -> list[int]:
    marks = list(_REACHED.iterdir())
    for mark in marks:
        mark.rmdir()
    return [int(mark.name) for mark in marks]


class _Outcomes:
    def __init__(self, file: Path, chosen: Path | None) -> None:
        self._file = file
        #: The sites that were reached at import time. Any test may depend on them.
        self._at_import: list[int] = []
        self._chosen = {test["name"]: test["seconds"] for test in json.loads(chosen.read_text())} if chosen else {}
        self._seconds, self._failure = 0.0, ""

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        self._at_import = _take_marks()
        if self._chosen:
            by_name = {item.nodeid: item for item in items}
            items[:] = [by_name[name] for name in self._chosen if name in by_name]
            for item in items:
                item.add_marker(pytest.mark.timeout(_BASE_TIMEOUT + _TIMEOUT_FACTOR * self._chosen[item.nodeid]))

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if report.failed:
            self._failure = "cannot be imported"
            self.pytest_runtest_logfinish(report.nodeid)

    def pytest_runtest_makereport(self, item: pytest.Item, call: pytest.CallInfo[None]) -> None:
        self._seconds += call.duration
        if call.excinfo and not call.excinfo.errisinstance(pytest.skip.Exception):
            self._failure = call.excinfo.exconly().splitlines()[0][:200]
            if self._chosen:
                self.pytest_runtest_logfinish(item.nodeid)
                os._exit(1)  # a broken switch is slow to stop; its processes end with the namespaces

    def pytest_runtest_logfinish(self, nodeid: str) -> None:
        outcome = {"name": nodeid, "seconds": self._seconds, "failure": self._failure}
        with self._file.open("a") as file:
            print(json.dumps(outcome | {"reached": self._at_import + _take_marks()}), file=file)
        self._seconds, self._failure = 0.0, ""
