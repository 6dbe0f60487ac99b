"""Puts the process that runs the tests under a private switch: pytest itself, or else each of its xdist workers.

That process starts a manager, and then executes `appswitch run`, which executes Python again. It keeps its pid and its
terminal, so debuggers and signals work as usual, and the manager sees it exit.
"""

import os
import shlex
import socket
import sys
from collections.abc import Generator, Sequence
from contextlib import suppress
from typing import Any

import pytest

from appswitch.control.errors import SwitchError
from appswitch.linux.process import procfs
from appswitch.linux.sockets.sockopt import FIRST_EPHEMERAL_PORT, SO_PROTOCOL
from appswitch.testing import entry
from appswitch.testing.options import flags, with_name
from appswitch.testing.pytest_plugin import child_run, outside, report, servers
from appswitch.testing.pytest_plugin.opt_out import refusal


def restart_if_needed(config: pytest.Config, args: list[str]) -> None:
    """Execute pytest's command line again under a switch, unless it is there or only distributes the tests.

    `args` are the arguments that pytest has yet to parse. Raises UsageError.
    """
    if outside.is_inside():
        return
    if "pydevd" in sys.modules:  # the debugger of VS Code and PyCharm
        raise pytest.UsageError(
            "--appswitch must start Python again, which an editor's debugger cannot follow: use --pdb or breakpoint() "
            "in a terminal, or turn the plugin off in the debugger's configuration (in VS Code, `env` in launch.json)"
        )
    outside.access(config)  # refuse invalid settings before any worker starts
    if _will_distribute(config):
        return
    if list(config.invocation_params.args) != sys.argv[1:]:
        child_run.delegate(config, args, _launcher(config))
        return
    try:
        entry.execute_inside(_run_flags(config), [sys.executable, *sys.orig_argv[1:]], try_first=True)
    except SwitchError as error:
        raise pytest.UsageError(f"--appswitch: {error}") from None


def _will_distribute(config: pytest.Config) -> bool:
    """Predict what xdist decides later."""
    options = vars(config.known_args_namespace)
    if options.get("usepdb") or options.get("collectonly") or options.get("numprocesses") == 0:
        return False
    is_distributed = options.get("dist", "no") != "no" or options.get("distload")
    return bool(options.get("numprocesses") or (options.get("tx") and is_distributed))


def _run_flags(config: pytest.Config, more_ports: Sequence[str] = ()) -> list[str]:
    access = outside.access(config)
    return flags(with_name(access._replace(host_ports=(*access.host_ports, *more_ports)).options()))


def _launcher(config: pytest.Config, more_ports: Sequence[str] = ()) -> list[str]:
    """Return the words that run the command after them in a new private network."""
    return [sys.executable, "-P", "-m", entry.__name__, *_run_flags(config, more_ports), "--"]


def _own_random_ports() -> list[str]:
    """Return the ephemeral ports of this process's TCP servers, which no configuration can name in advance.

    Plugins such as pytest-rerunfailures open one for the workers. They may call listen() later, in a thread.
    """
    ports = set()
    for number in procfs.sockets(os.getpid()):
        with suppress(OSError):  # another thread has closed it
            ports.add(_server_port(number))
    return [str(port) for port in sorted(ports) if port >= FIRST_EPHEMERAL_PORT]


def _server_port(number: int) -> int:
    """Return the port of the socket with this descriptor if it is an unconnected TCP socket, and otherwise 0."""
    was_blocking = os.get_blocking(number)
    with socket.socket(fileno=os.dup(number)) as sock:
        os.set_blocking(number, was_blocking)  # a default timeout has just changed that
        if sock.getsockopt(socket.SOL_SOCKET, SO_PROTOCOL) != socket.IPPROTO_TCP:
            return 0
        if sock.family not in (socket.AF_INET, socket.AF_INET6):
            return 0
        with suppress(OSError):
            sock.getpeername()
            return 0
        return int(sock.getsockname()[1])


def register_hooks(config: pytest.Config) -> None:
    """Add the hooks of --appswitch for this process's role."""
    config.pluginmanager.register(WorkerLauncher(config))
    if outside.is_inside():
        config.pluginmanager.register(outside.MarkerEnforcer(config))
        report.reporter(config)
        servers.announce_worker(config)


class WorkerLauncher:
    """Starts each xdist worker under a switch of its own, and refuses to run tests anywhere else."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self._is_starting_worker = False
        self._own_ports: list[str] = []

    @pytest.hookimpl(optionalhook=True)
    def pytest_xdist_setupnodes(self, specs: Sequence[Any]) -> None:
        if outside.is_inside():
            raise pytest.UsageError(
                refusal(
                    "--appswitch cannot give each worker a network, because pytest already runs in one: give -n on the "
                    "command line or in addopts of the outermost pytest"
                )
            )
        self._own_ports = _own_random_ports()
        launcher = _launcher(self._config, self._own_ports)
        for spec in specs:
            if not spec.popen or spec.via:
                raise pytest.UsageError(
                    refusal(f"--appswitch works only with workers on this machine, not with --tx {spec}")
                )
            spec.python = f"{shlex.join(launcher)} {spec.python or shlex.quote(sys.executable)}"
        self._is_starting_worker = True

    @pytest.hookimpl(optionalhook=True)
    def pytest_configure_node(self, node: Any) -> None:
        node.workerinput[outside.MAIN_PORTS_KEY] = self._own_ports

    @pytest.hookimpl(hookwrapper=True)
    def pytest_sessionstart(self) -> Generator[None, Any]:
        if not outside.is_inside() and not self._config.pluginmanager.has_plugin("dsession"):
            raise pytest.UsageError(
                refusal(
                    "--appswitch came too late to start the tests under a switch: load the plugin with `-p appswitch` "
                    "instead of in conftest.py, and give -n only on the command line or in addopts"
                )
            )
        outcome = yield
        if self._is_starting_worker and outcome.excinfo and issubclass(outcome.excinfo[0], EOFError | OSError):
            outcome.force_exception(
                pytest.UsageError(refusal("--appswitch: a worker could not start, for the reason above"))
            )

    def pytest_report_header(self) -> str:
        return f"appswitch: {outside.access(self._config).describe()}"
