"""The option `--setting`, the markers `not_in` and `also_secure`, and the count of what a setting ran and left out."""

from collections import Counter
from collections.abc import Generator
from contextlib import nullcontext

import pytest

from .. import settings
from ..switch import open_switches
from .kinds import ALL, Restart
from .set_up import calling_after_set_up

#: These fixtures give a switch that is in no cluster.
_ONE_HOST = {"new_switch", "shared", "own_host", "roots_host", "laptop", "new_laptop", "workstation"}
_LEFT_OUT = pytest.StashKey[dict[str, int]]()
_AFFECTED = ("setting", "in effect")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--setting", choices=list(ALL), help="run the tests in this setting (tests/support/settings)")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "not_in(*settings, reason): cannot apply in these settings")
    config.addinivalue_line("markers", "also_secure: CI runs it a second time, in a secure cluster")
    if config.option.setting:
        settings.current = ALL[config.option.setting]()


def pytest_itemcollected(item: pytest.Item) -> None:
    """Mark the tests whose fixtures show that a setting cannot apply."""
    if not item.config.option.setting:
        return
    item.add_marker("slow")  # a setting may need more packages than the quick tests have
    if "appswitch_command" not in item.fixturenames:
        item.add_marker(pytest.mark.not_in(*ALL, reason="starts no switch"))
    elif _ONE_HOST.intersection(item.fixturenames) and settings.current.needs_hosts:
        item.add_marker(pytest.mark.not_in(settings.current.name, reason="has one host"))


def why_left_out(item: pytest.Item) -> str:
    """Return the reason why a test cannot apply in the current setting, or "". Raises UsageError for a bad marker."""
    reason = ""
    for marker in item.iter_markers("not_in"):
        if not marker.args or not ALL.keys() >= set(marker.args) or not marker.kwargs.get("reason"):
            raise pytest.UsageError(f"{item.nodeid}: not_in needs a reason, and some of {', '.join(ALL)}")
        if settings.current.name in marker.args:
            reason = marker.kwargs["reason"]
    return reason


@pytest.hookimpl(trylast=True)  # so that only the selected tests are counted
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    reasons = {item: reason for item in items if (reason := why_left_out(item))}
    items[:] = [item for item in items if item not in reasons]
    config.hook.pytest_deselected(items=list(reasons))
    config.stash[_LEFT_OUT] = dict(Counter(reasons.values()))
    if hasattr(config, "workeroutput"):
        config.workeroutput["left_out"] = config.stash[_LEFT_OUT]


@pytest.hookimpl(optionalhook=True)
def pytest_testnodedown(node) -> None:
    """Take the count from a process of pytest-xdist, whose first process collects no tests."""
    if left_out := getattr(node, "workeroutput", {}).get("left_out"):
        node.config.stash[_LEFT_OUT] = left_out


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, None, None]:
    setting = settings.current
    interruption = nullcontext()
    if isinstance(setting, Restart):
        setting.restarted.clear()
        interruption = calling_after_set_up(item.function, setting.restart_switches)
    with interruption:
        yield
    if any(map(setting.affects, open_switches)):
        item.user_properties.append(_AFFECTED)
    elif setting.name == "secure" and item.get_closest_marker("also_secure"):
        pytest.fail("the test is marked also_secure, but it had no secure cluster")


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    if not config.option.setting:
        return
    passed = terminalreporter.stats.get("passed", [])
    affected = sum(_AFFECTED in report.user_properties for report in passed)
    left_out = Counter(config.stash.get(_LEFT_OUT, {}))
    terminalreporter.write_line(
        f"Setting {config.option.setting}: {affected} passed in it, {len(passed) - affected} passed unaffected by it, "
        f"{left_out.total()} left out"
    )
    for reason, count in left_out.most_common():
        terminalreporter.write_line(f"{count:5}  {reason}")
