"""The pytest plugin: the fixtures `appswitch` and `appswitch_session`, and --appswitch (docs/guides/testing.md).

Pytest loads this module in every run of an environment that has AppSwitch. So it only declares things, and imports the
rest on use: `launch.py` puts pytest or its workers under a switch, `outside.py` applies the ini options and the marker,
and `report.py` explains failed tests.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from appswitch.testing import Network


def pytest_addoption(parser: pytest.Parser, pluginmanager: pytest.PytestPluginManager) -> None:
    # Pytest would recompile all of AppSwitch to rewrite its assertions, which takes seconds. No public API avoids that.
    getattr(pluginmanager.rewrite_hook, "_must_rewrite", set()).discard("appswitch")
    parser.getgroup("appswitch").addoption(
        "--appswitch",
        action="store_true",
        help="run the tests in a private network, one for each xdist worker, without access to the outside",
    )
    parser.addini("appswitch_allow", "with --appswitch, the outside destinations that all tests may reach", "args")
    parser.addini("appswitch_host_ports", "with --appswitch, the machine's TCP ports that all tests may reach", "args")


@pytest.hookimpl(hookwrapper=True, tryfirst=True)  # before the output is captured, and coverage starts
def pytest_load_initial_conftests(early_config: pytest.Config) -> Generator[None, None, None]:
    if early_config.known_args_namespace.appswitch:
        from appswitch.pytest_plugin import launch

        launch.restart_if_needed(early_config)
    yield


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line(
        "markers",
        "appswitch(allow=[], host_ports=[]): with --appswitch, let this test reach these sites and host ports",
    )
    if config.getoption("appswitch"):
        from appswitch.pytest_plugin import launch

        launch.register_hooks(config)


@pytest.fixture(scope="session")
def appswitch_session(pytestconfig: pytest.Config) -> Iterator[Network]:
    """A private `Network` for the whole test session. Its programs run until the last test has ended.

    Use it in your own session-scoped fixtures, for example to start a database once for all tests.
    """
    from appswitch.pytest_plugin import outside, report
    from appswitch.testing import Network

    with Network(**outside.program_defaults(pytestconfig)) as network, report.including(pytestconfig, network):
        yield network


@pytest.fixture
def appswitch(request: pytest.FixtureRequest, appswitch_session: Network) -> Iterator[Network]:
    """A private `Network` for one test. The programs, faults and policy that the test adds end with the test.

    The network shares its switch with `appswitch_session`, so the programs of both reach each other.
    """
    from appswitch.pytest_plugin import outside, report

    defaults = outside.program_defaults(request.config, request.node)
    with appswitch_session.scope(**defaults) as network, report.including(request.config, network):
        yield network
