"""The pytest plugin: the fixtures `appswitch` and `appswitch_session`, and --appswitch (docs/guides/testing.md).

Pytest loads this module in every run of an environment that has AppSwitch. So it only declares things, and imports the
rest on use: `launch.py` puts pytest or its workers under a switch, `outside.py` applies the ini options and the marker,
and `report.py` explains failed tests. This module itself must load on every operating system.
"""

import sys
from collections.abc import Generator, Iterator
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any

import pytest

from appswitch.testing.pytest_plugin.opt_out import OFF_VARIABLE, refusal, turned_off_by

if TYPE_CHECKING:
    from appswitch.testing import Network

_NEEDS_LINUX = "AppSwitch's pytest plugin needs Linux"
#: The option or variable that has turned the plugin off, or "". It is stored because tests may change the environment.
_TURNED_OFF_BY = pytest.StashKey[str]()


def _require_linux() -> None:
    if sys.platform != "linux":
        raise pytest.UsageError(refusal(_NEEDS_LINUX))


def pytest_addoption(parser: pytest.Parser, pluginmanager: pytest.PytestPluginManager) -> None:
    # Pytest would recompile all of AppSwitch to rewrite its assertions, which takes seconds. No public API avoids that.
    getattr(pluginmanager.rewrite_hook, "_must_rewrite", set()).discard("appswitch")
    parser.getgroup("appswitch").addoption(
        "--appswitch",
        action="store_true",
        help="run the tests in a private network, one for each xdist worker, without access to the outside",
    )
    parser.getgroup("appswitch").addoption(
        "--no-appswitch",
        action="store_true",
        help=f"override --appswitch, and skip the tests that need its fixtures (also: {OFF_VARIABLE}=1)",
    )
    parser.addini("appswitch_allow", "with --appswitch, the outside destinations that all tests may reach", "linelist")
    parser.addini(
        "appswitch_host_ports", "with --appswitch, the machine's TCP ports that all tests may reach", "linelist"
    )


@pytest.hookimpl(hookwrapper=True, tryfirst=True)  # before the output is captured, and coverage starts
def pytest_load_initial_conftests(early_config: pytest.Config, args: list[str]) -> Generator[None]:
    options = early_config.known_args_namespace
    if options.appswitch and not turned_off_by(options.no_appswitch):
        _require_linux()
        from appswitch.testing.pytest_plugin import launch

        try:
            launch.restart_if_needed(early_config, args)
        except pytest.UsageError as error:
            raise pytest.UsageError(refusal(error)) from None
    yield


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line(
        "markers",
        "appswitch(allow=[], host_ports=[]): with --appswitch, let this test reach these sites and host ports",
    )
    config.stash[_TURNED_OFF_BY] = turned_off_by(config.getoption("no_appswitch"))
    if config.stash[_TURNED_OFF_BY]:
        config.option.appswitch = False
    if config.getoption("appswitch"):
        _require_linux()
        from appswitch.testing.pytest_plugin import launch

        launch.register_hooks(config)


def pytest_terminal_summary(terminalreporter: Any, config: pytest.Config) -> None:
    if cause := config.stash[_TURNED_OFF_BY]:  # -q would hide a line in the header
        terminalreporter.write_line(
            f"appswitch: turned off by {cause}, so the tests had no private network", yellow=True
        )


@pytest.fixture(scope="session")
def appswitch_session(pytestconfig: pytest.Config) -> Iterator[Network]:
    """A private `Network` for the whole test session. Its programs run until the last test has ended.

    Use it in your own session-scoped fixtures, for example to start a database once for all tests.
    """
    if cause := pytestconfig.stash[_TURNED_OFF_BY]:
        pytest.skip(f"needs AppSwitch, which {cause} has turned off")
    if sys.platform != "linux":
        pytest.fail(refusal(_NEEDS_LINUX), pytrace=False)
    from appswitch.testing import Network, SwitchError
    from appswitch.testing.pytest_plugin import outside, report

    with ExitStack() as stack:
        try:
            network = stack.enter_context(Network(**outside.program_defaults(pytestconfig)))
        except SwitchError as error:
            raise pytest.fail.Exception(refusal(error), pytrace=False) from None
        stack.enter_context(report.including(pytestconfig, network))
        yield network


@pytest.fixture
def appswitch(request: pytest.FixtureRequest, appswitch_session: Network) -> Iterator[Network]:
    """A private `Network` for one test. The programs, faults and policy that the test adds end with the test.

    The network shares its switch with `appswitch_session`, so the programs of both reach each other.
    """
    from appswitch.testing.pytest_plugin import outside, report

    defaults = outside.program_defaults(request.config, request.node)
    with appswitch_session.scope(**defaults) as network, report.including(request.config, network):
        yield network
