"""Runs a real program that makes a real connection: under the running switch, or under a temporary one."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager

from appswitch.cli import autostart
from appswitch.cli.checks import OK, PROBLEM, Facts, Finding, of_sentence
from appswitch.cli.options import VARIABLES
from appswitch.linux import features

#: Seconds for each command.
_TIMEOUT = 60
_NAME = "doctor"
#: Arguments: the address to listen on, and the host to connect to.
_PROGRAM = """
import socket, sys
try:
    server = socket.create_server((sys.argv[1], 80))
    client = socket.create_connection((sys.argv[2], 80))
    client.sendall(b"?")
    if server.accept()[0].recv(1) != b"?":
        raise OSError("no data arrived")
except OSError as error:
    sys.exit(f"a test program cannot connect to {sys.argv[2]} ({error}): fix any other problem listed here, "
             "then see `appswitch run --trace -- CMD`")
"""


def run(facts: Facts) -> Iterator[Finding]:
    if facts.status:
        # Loopback and no name: the cluster gets no new service, and the policy has nothing to deny.
        error = _connect(os.environ, facts.run_dir.path, [], "127.0.0.1", "127.0.0.1")
    else:
        with _signals_deferred():
            error = _with_temporary_switch()
    switch = "the running switch" if facts.status else "a temporary switch"
    yield of_sentence(PROBLEM, error) if error else Finding(OK, f"a test program ran and connected under {switch}")


def _with_temporary_switch() -> str:
    """It ignores the user's settings, which could make it join a cluster or open ports."""
    environ = {
        name: value
        for name, value in os.environ.items()
        if not name.startswith(VARIABLES) or name == features.ENVIRONMENT
    }
    parent = "/tmp" if os.access("/tmp", os.W_OK) else None  # a socket's path must be short
    with tempfile.TemporaryDirectory(prefix="as-doctor-", dir=parent) as folder:
        run_dir, config = f"{folder}/run", f"{folder}/appswitch.toml"
        with open(config, "w", encoding="ascii") as file:
            file.write("workers = 1\n")
        try:
            error = _appswitch(environ, "up", run_dir, "--config", config)
            return error or _connect(environ, run_dir, ["--name", _NAME], "0.0.0.0", _NAME)
        finally:
            if os.path.exists(run_dir):
                _appswitch(environ, "down", run_dir, "--force")


def _connect(environ: Mapping[str, str], run_dir: str, options: list[str], listen: str, host: str) -> str:
    return _appswitch(environ, "run", run_dir, *options, "--", sys.executable, "-IS", "-c", _PROGRAM, listen, host)


def _appswitch(environ: Mapping[str, str], command: str, run_dir: str, *words: str) -> str:
    """Returns the command's error, or nothing if it succeeds."""
    try:
        done = subprocess.run(
            [*autostart.own_command(), command, "--run-dir", run_dir, *words],
            env=environ,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=_TIMEOUT,
            start_new_session=True,
        )
    except subprocess.TimeoutExpired:
        return f"`appswitch {command}` timed out after {_TIMEOUT} s: check the host's load, and `appswitch logs`"
    if done.returncode == 0:
        return ""
    lines = done.stderr.decode(errors="replace").splitlines()
    silent = f"`appswitch {command}` exited with {done.returncode}: check `dmesg` for what killed it"
    return lines[-1].removeprefix("appswitch: ") if lines else silent


@contextmanager
def _signals_deferred() -> Iterator[None]:
    """Ctrl-C takes effect after the cleanup, so that it leaves no switch behind."""
    received: list[int] = []
    numbers = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
    handlers = {number: signal.signal(number, lambda got, _: received.append(got)) for number in numbers}
    try:
        yield
    finally:
        for number, handler in handlers.items():
            signal.signal(number, handler)
        for got in received:
            signal.raise_signal(got)
