"""Selects and orders tests by their markers, and accounts for every test that is skipped.

A test is quick unless it is marked `slow`, `extended` or `tooling`. The last two count as slow too.
conftest.py imports this plugin before pytest does, hence PYTEST_DONT_REWRITE.
"""

import os
import re
import subprocess
import sys
from collections import Counter
from collections.abc import Generator
from pathlib import Path

import pytest

from . import needs

QUICK = "not slow"
OUTSIDE_CI = ("extended", "tooling")
_SLOW_MODULE = re.compile(r"^pytestmark = \[?\s*pytest\.mark\.(slow|extended|tooling)\b", re.MULTILINE)

# It tries the kernel, not a switch: a bug in the switch must fail tests instead of skipping them.
_PROBE = """
import os
from appswitch.linux import features
from appswitch.linux.host import privileges, probe
from appswitch.linux.isolation import namespace
features.leave_out(os.environ.get(features.ENVIRONMENT, ""))
for name, reason in probe.missing().items():
    if features.FEATURES[name].needed:
        print(reason)
own_privileges = privileges.current()
try:
    namespace.enter(user=os.geteuid() != 0)
except namespace.NamespaceError as error:
    print(privileges.with_remedy(str(error), own_privileges))
"""
_CANNOT_RUN = "AppSwitch cannot run on this machine"


def why_appswitch_cannot_run() -> str:
    return subprocess.check_output([sys.executable, "-c", _PROBE], text=True).partition("\n")[0]


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--no-skips", action="store_true", help="fail every test that would be skipped")
    parser.addoption("--not-run", metavar="FILE", help="list the tests that were skipped for lack of released commits")


def names_tests(config: pytest.Config) -> bool:
    """Return whether the command line chooses some of the tests, by their path or with -k."""
    whole_suite = {config.rootpath.resolve(), config.rootpath.resolve() / "tests"}
    paths = {(config.invocation_params.dir / argument).resolve() for argument in config.args}
    return bool(config.option.keyword or paths - whole_suite)


def pytest_configure(config: pytest.Config) -> None:
    if not config.option.markexpr and not names_tests(config):
        config.option.markexpr = QUICK


def pytest_report_header(config: pytest.Config) -> list[str]:
    return ["tier: quick (for other tests, name their file or use -m slow)"] if config.option.markexpr == QUICK else []


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Skip the files that the quick tier would only deselect, because each of its processes would import them."""
    if config.option.markexpr == QUICK and collection_path.match("test_*.py"):
        return bool(_SLOW_MODULE.search(collection_path.read_text())) or None
    return None


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> Generator[None]:
    for item in items:
        if any(map(item.get_closest_marker, OUTSIDE_CI)):
            item.add_marker("slow")
    if os.uname().machine != "x86_64":
        config.hook.pytest_deselected(items=[item for item in items if item.get_closest_marker("x86_64")])
        items[:] = [item for item in items if not item.get_closest_marker("x86_64")]
    yield
    impure = [item for item in items if not item.nodeid.startswith("tests/unit/")]
    if impure and (reason := why_appswitch_cannot_run()):
        for item in impure:
            item.add_marker(pytest.mark.skip(f"{_CANNOT_RUN}: {reason}"))
    if "PYTEST_XDIST_WORKER" in os.environ:
        _start_long_files_first(items)


def _start_long_files_first(items: list[pytest.Item]) -> None:
    """Started last, they would leave the other processes without work."""
    counts = Counter(item.path for item in items)

    def place(item: pytest.Item) -> tuple[bool, bool, int, Path]:
        is_unit_test = item.nodeid.startswith("tests/unit/")
        return not item.get_closest_marker("starts_first"), is_unit_test, -counts[item.path], item.path

    items.sort(key=place)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    """Tell the guard whether the test is quick. Files with other names, such as check_*.py, have their own targets."""
    needs.quick_only = item.path.name.startswith("test_") and item.get_closest_marker("slow") is None
    try:
        return (yield)
    finally:
        needs.quick_only = False


def _reason(report: pytest.TestReport) -> str:
    text = report.longrepr[2].removeprefix("Skipped: ") if isinstance(report.longrepr, tuple) else report.longreprtext
    return "its mode needs root" if "empty parameter set" in text and "mode" in text else text


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    # A source archive or a shallow clone cannot have the released versions, on any machine.
    if report.skipped and item.config.option.no_skips and needs.NO_RELEASED not in _reason(report):
        report.outcome, report.longrepr = "failed", f"--no-skips, but this test was skipped: {_reason(report)}"
    return report


def pytest_sessionfinish(session: pytest.Session) -> None:
    """Write the file of --not-run, which .ci/run prints at its end."""
    config = session.config
    if config.option.not_run is None or hasattr(config, "workerinput"):
        return
    skipped = config.pluginmanager.getplugin("terminalreporter").stats.get("skipped", [])
    file = Path(config.option.not_run)
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text("".join(f"{report.nodeid}\n" for report in skipped if needs.NO_RELEASED in _reason(report)))


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    folders: dict[str, Counter[str]] = {}
    for report in terminalreporter.stats.get("skipped", []):
        folders.setdefault(_reason(report), Counter())[Path(report.fspath).parent.name] += 1
    for reason, counts in sorted(folders.items()):
        terminalreporter.write_line(f"Skipped {counts.total()} in {', '.join(sorted(counts))}: {reason}", yellow=True)


def pytest_unconfigure(config: pytest.Config) -> None:
    """Say in the very last line if AppSwitch itself was not tested, because the count above it looks like success."""
    if reporter := config.pluginmanager.getplugin("terminalreporter"):
        reasons = map(_reason, reporter.stats.get("skipped", []))
        if reason := next((reason for reason in reasons if reason.startswith(_CANNOT_RUN)), None):
            reporter.write_line(f"Only the unit tests ran. {reason}", yellow=True, bold=True)
