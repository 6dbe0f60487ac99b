"""The option `--setting`, the markers `not_in` and `also_secure`, and the count of what a setting ran and left out."""

import re
from collections import Counter
from collections.abc import Generator

import pytest

from .. import settings
from ..modes import MODES
from ..switch import open_switches
from .kinds import ALL
from .set_up import calling_after_set_up

#: These fixtures give a switch that is in no cluster.
_ONE_HOST = {"new_switch", "shared", "own_host", "roots_host", "laptop", "new_laptop", "workstation"}
_KERNEL_GENERATOR = re.compile(r"kernel_generator|\[.*\bkernel\b")
_LEFT_OUT = pytest.StashKey[dict[str, int]]()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--setting",
        action="append",
        default=[],
        choices=list(ALL),
        help="run the tests in this setting; repeat it to combine several",
    )


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "not_in(*settings, reason): cannot apply in these settings")
    config.addinivalue_line("markers", "also_secure: CI runs it a second time, in a secure cluster")
    settings.active[:] = [ALL[name]() for name in config.option.setting]
    if settings.is_active("secure") and settings.is_active("user"):
        raise pytest.UsageError("the settings secure and user exclude each other, because a secure cluster needs root")


def pytest_itemcollected(item: pytest.Item) -> None:
    """Mark the tests whose fixtures, parameters or name show that a setting cannot apply."""
    if not item.config.option.setting:
        return
    item.add_marker("slow")  # a setting may need more packages than the quick tests have
    if "appswitch_command" not in item.fixturenames:
        item.add_marker(pytest.mark.not_in(*ALL, reason="starts no switch"))
    elif _ONE_HOST.intersection(item.fixturenames) and all(setting.needs_hosts for setting in settings.active):
        item.add_marker(pytest.mark.not_in(*item.config.option.setting, reason="has one host"))
    parameters = item.callspec.params.values() if hasattr(item, "callspec") else ()
    if MODES[1] in parameters and not _ONE_HOST.intersection(item.fixturenames):
        item.add_marker(pytest.mark.not_in("secure", reason="has a user's own switch"))
    if "secure" in item.name:
        item.add_marker(pytest.mark.not_in("user", reason="a secure cluster needs root"))
    if _KERNEL_GENERATOR.search(item.name):
        item.add_marker(pytest.mark.not_in("user", reason="the kernel generator needs root"))


def why_left_out(item: pytest.Item) -> str:
    """Return the reason why a test cannot apply in an active setting, or "". Raises UsageError for a bad marker."""
    reason = ""
    for marker in item.iter_markers("not_in"):
        if not marker.args or not ALL.keys() >= set(marker.args) or not marker.kwargs.get("reason"):
            raise pytest.UsageError(f"{item.nodeid}: not_in needs a reason, and some of {', '.join(ALL)}")
        if any(map(settings.is_active, marker.args)):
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
def pytest_runtest_call(item: pytest.Item) -> Generator[None]:
    if not settings.active:
        return (yield)
    settings.in_effect.clear()
    with calling_after_set_up(item.function, _before_checks):
        yield
    for switch in open_switches:
        settings.note_effects(switch)
    item.user_properties += [("setting", name) for name in settings.in_effect]
    if item.get_closest_marker("also_secure") and settings.is_active("secure"):
        assert "secure" in settings.in_effect, "the test is marked also_secure, but it had no secure cluster"


def _before_checks() -> None:
    for setting in settings.active:
        setting.before_checks()


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    passed = terminalreporter.stats.get("passed", [])
    left_out = Counter(config.stash.get(_LEFT_OUT, {}))
    for name in config.option.setting:
        affected = sum(("setting", name) in report.user_properties for report in passed)
        terminalreporter.write_line(
            f"Setting {name}: {affected} passed in it, {len(passed) - affected} passed unaffected by it, "
            f"{left_out.total()} left out"
        )
    for reason, count in left_out.most_common():
        terminalreporter.write_line(f"{count:5}  {reason}")
