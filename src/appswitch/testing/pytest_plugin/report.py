"""Adds to the report of a failed test the connections that were denied or failed, and its programs' output."""

from collections import Counter
from collections.abc import Generator, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any

import pytest

from appswitch.control.paths import RunDir
from appswitch.model.routing.granting import NOT_LISTED
from appswitch.model.telemetry.flow import DENIED, FAILED, REFUSED
from appswitch.switch.api.documents import Flow
from appswitch.testing import Network, RunningApp, RunningProgram
from appswitch.testing.process import tail
from appswitch.testing.pytest_plugin import causes, outside, servers

_PLUGIN_NAME = "appswitch-report"
#: The maximum number of different connections in a section.
_MAX_LINES = 20
_OUTSIDE_HINT = "The test itself ran outside of AppSwitch. To reach programs by name, run pytest with --appswitch."


class FailureReporter:
    """The hooks that explain failed tests. `networks` are those of the fixtures that are set up."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self.networks: list[Network] = []
        self._whole = Network().__enter__() if outside.is_inside() else None  # it starts nothing, so it needs no exit
        self._test: Network | None = None
        #: The size of each program's output when the test began.
        self._offsets: dict[RunningProgram, int] = {}

    def pytest_runtest_logstart(self) -> None:
        """Open a scope, which only notes the time, so that a report has only this test's flows and output."""
        outer = self._whole or (self.networks[0] if self.networks else None)
        self._test = outer.scope().__enter__() if outer is not None else None
        with suppress(OSError):  # the network has ended, or a fixture fakes the file system
            self._offsets = {each: each._output_size() for each in self._started() if isinstance(each, RunningProgram)}

    @pytest.hookimpl(hookwrapper=True)
    def pytest_runtest_makereport(self) -> Generator[None, Any]:
        outcome = yield
        if outcome.excinfo is None and (report := outcome.get_result()).failed:
            try:
                report.sections += self._sections()
            except Exception as error:  # the test's mocks are still active, and must not end the whole run
                report.sections.append(("AppSwitch", f"No details are available: {error!r}"))

    def _sections(self) -> list[tuple[str, str]]:
        if self._whole is None and not self.networks:
            return []
        test = self._test or self.networks[0]
        sections = [*self._connections(test), *self._outputs(test)]
        if self._whole is None and len(self.networks) > 1:
            sections.append(("AppSwitch", _OUTSIDE_HINT))
        return [(title, text) for title, text in sections if text]

    def _started(self) -> list[RunningProgram | RunningApp]:
        return [program for network in self.networks for program in network.started]

    def _connections(self, test: Network) -> Iterator[tuple[str, str]]:
        if not (flows := test.flows(verdict=[DENIED, REFUSED, FAILED])):
            return
        known = servers.gather(self._config, RunDir(test.run_dir), self._started())
        denials: list[str] = []
        failures: list[str] = []
        for flow in flows:
            cause = causes.missing_server(flow, known)
            lines = denials if flow["verdict"] == DENIED and cause is None else failures
            lines.append(_line(flow, cause))
        yield "AppSwitch denials", _counted(denials)
        yield "AppSwitch failed connections", _counted(failures)
        if servers.has_other_workers(self._config):
            yield "AppSwitch", causes.other_worker_hint(flows, known)

    def _outputs(self, test: Network) -> Iterator[tuple[str, str]]:
        """Yield what each program has written during the test. One that is older, and was silent, is left out."""
        for program in self._started():
            title = f"AppSwitch output of {program.name}"
            if isinstance(program, RunningApp):
                output = test._recent_output(program)
            else:
                output = program._output_from(self._offsets.get(program, 0))
                if (code := program.poll()) is not None:
                    title += f" (exit code {code})"
            if output or (isinstance(program, RunningProgram) and program not in self._offsets):
                yield title, tail(output)


def reporter(config: pytest.Config) -> FailureReporter:
    """Return the reporter, and register it if this is its first use."""
    found = config.pluginmanager.get_plugin(_PLUGIN_NAME)
    if not isinstance(found, FailureReporter):
        config.pluginmanager.register(found := FailureReporter(config), _PLUGIN_NAME)
    return found


@contextmanager
def including(config: pytest.Config, network: Network) -> Iterator[None]:
    """Include a network's programs in the reports, for the duration of the block."""
    networks = reporter(config).networks
    networks.append(network)
    try:
        yield
    finally:
        networks.remove(network)


def _counted(repeated: Sequence[str]) -> str:
    """Return each different line once, with its count."""
    counts = Counter(repeated)
    lines = [line + (f" ({count} times)" if count > 1 else "") for line, count in counts.items()]
    if len(lines) > _MAX_LINES:
        lines[_MAX_LINES:] = [f"and {len(lines) - _MAX_LINES} more"]
    return "\n".join(lines)


def _line(flow: Flow, cause: str | None) -> str:
    """Describe a flow. The switch's advice names options of `run`, so it is replaced with the marker."""
    host = flow["destination"]
    if host not in causes.LOCALHOST:
        host = flow["dns_name"] or flow["service"] or host
    host = f"[{host}]" if ":" in host else host
    target = f"{host}:{flow['port']}" if flow["port"] else host
    reason = cause or flow["rule"] or flow["verdict"]
    if outside.is_inside() and reason.startswith(NOT_LISTED):
        reason = f'it is outside; to allow it, add @pytest.mark.appswitch(allow=["{target}"])'
    elif outside.is_inside() and "--host-port" in reason:
        reason = f"this machine listens there; to reach it, add @pytest.mark.appswitch(host_ports=[{flow['port']}])"
    return f"{flow['client']} -> {target}: {reason}"
