"""A busy machine makes a sound test fail now and then: `--flaky FILE` tries failed ones again, each alone, at the end.

Those that pass then count as passed; the end of the output and FILE list them with their failures, to be fixed.
A test with the marker `security` is never retried, because a guard that leaks once is broken. No test is retried when
more than LIMIT others have failed.
"""

import re
import subprocess
import sys
from collections.abc import Generator, Iterable
from pathlib import Path

import pytest

LIMIT = 3
_FAILURES = ("failed", "error")  # an error is a failure of a fixture


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--flaky",
        metavar="FILE",
        help=f"run up to {LIMIT} failed tests again, alone; FILE lists those that pass then, and they count as passed",
    )


def pytest_configure(config: pytest.Config) -> None:
    if config.option.flaky is not None and not hasattr(config, "workerinput"):
        config.pluginmanager.register(_Flaky(Path(config.option.flaky)))


def worth_another_try(failures: Iterable[pytest.TestReport]) -> list[str]:
    """Return the failed tests to run again. A test whose process has crashed is left out: its markers are unknown."""
    chosen = sorted({report.nodeid for report in failures if report.keywords and "security" not in report.keywords})
    return chosen if len(chosen) <= LIMIT else []


class _Flaky:
    def __init__(self, file: Path) -> None:
        self._file = file
        self._found: list[pytest.TestReport] = []

    @pytest.hookimpl(trylast=True)  # when the processes that shared the tests have ended
    def pytest_sessionfinish(self, session: pytest.Session, exitstatus: int) -> None:
        self._file.parent.mkdir(parents=True, exist_ok=True)
        self._file.write_text("")
        if exitstatus != pytest.ExitCode.TESTS_FAILED or session.shouldfail or session.shouldstop:
            return  # not all tests have run
        reporter = session.config.pluginmanager.getplugin("terminalreporter")
        failures = [report for kind in _FAILURES for report in reporter.stats.get(kind, [])]
        tests = worth_another_try(report for report in failures if isinstance(report, pytest.TestReport))
        passed = {test for test in tests if _passes(session.config, test)}
        self._found = [report for report in failures if report.nodeid in passed]
        for kind in _FAILURES:
            reporter.stats[kind] = [report for report in reporter.stats.get(kind, []) if report.nodeid not in passed]
        counted = reporter.stats.setdefault("passed", [])
        for test in passed - {report.nodeid for report in counted}:
            counted.append(next(report for report in self._found if report.nodeid == test))
        if len(self._found) == len(failures):
            session.exitstatus = pytest.ExitCode.OK
        self._file.write_text("\n".join(f"FLAKY {report.nodeid}\n{_told(report)}\n" for report in self._found))

    @pytest.hookimpl(wrapper=True, tryfirst=True)  # below all that pytest itself tells
    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> Generator[None]:
        yield
        if self._found:
            terminalreporter.section("flaky: failed, then passed alone", yellow=True)
            for report in self._found:
                terminalreporter.write_line(_told(report))
            for test in sorted({report.nodeid for report in self._found}):
                terminalreporter.write_line(f"FLAKY {test}", yellow=True)


def _passes(config: pytest.Config, test: str) -> bool:
    """Run one test in a pytest of its own; a test that is skipped has not passed."""
    words = [sys.executable, "-m", "pytest", "-q", "--color=no", "-p", "no:cacheprovider", test]
    words += [f"--setting={name}" for name in config.getoption("setting", [])]
    done = subprocess.run(words, cwd=config.rootpath, stdin=subprocess.DEVNULL, capture_output=True, text=True)
    return done.returncode == 0 and re.search(r"^1 passed\b", done.stdout, re.MULTILINE) is not None


def _told(report: pytest.TestReport) -> str:
    return "\n".join([report.longreprtext, *(f"--- {name} ---\n{text}" for name, text in report.sections)])
