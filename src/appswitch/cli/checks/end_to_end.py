"""The `appswitch doctor` check in which a test program connects to itself, under the running or a temporary switch."""

import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager

from appswitch.cli import autostart
from appswitch.cli.checks import NOTE, OK, PROBLEM, Finding, HostFacts, from_message
from appswitch.cli.parsing.options import VARIABLE_PREFIX
from appswitch.linux import features

#: The timeout of each `appswitch` command, in seconds.
_TIMEOUT = 60
_PROGRAM_NAME = "doctor"
#: The test program. Its arguments are the address to listen on and the host to connect to.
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


def run(facts: HostFacts) -> Iterator[Finding]:
    if not facts.status.get("health", {}).get("live", True):
        yield Finding(NOTE, "no test program was run, because it would wait for a process that does not work")
        return
    if facts.status:
        # An unnamed program on loopback adds no service to the cluster, and no policy denies its connection.
        error = _run_test_program(os.environ, facts.run_dir.path, [], "127.0.0.1", "127.0.0.1")
    else:
        with _signals_deferred():
            error = _with_temporary_switch()
    switch = "the running switch" if facts.status else "a temporary switch"
    yield from_message(PROBLEM, error) if error else Finding(OK, f"a test program ran and connected under {switch}")


def _with_temporary_switch() -> str:
    """Run the test under a new switch, without the user's settings, which could join a cluster or open ports."""
    environ = {
        name: value
        for name, value in os.environ.items()
        if not name.startswith(VARIABLE_PREFIX) or name == features.ENVIRONMENT
    }
    parent = "/tmp" if os.access("/tmp", os.W_OK) else None  # a socket's path must be short
    with tempfile.TemporaryDirectory(prefix="as-doctor-", dir=parent) as folder:
        run_dir, config = f"{folder}/run", f"{folder}/appswitch.toml"
        with open(config, "w", encoding="ascii") as file:
            file.write("workers = 1\n")
        try:
            error = _run_appswitch(environ, "up", run_dir, "--config", config)
            return error or _run_test_program(environ, run_dir, ["--name", _PROGRAM_NAME], "0.0.0.0", _PROGRAM_NAME)
        finally:
            if os.path.exists(run_dir):
                _run_appswitch(environ, "down", run_dir, "--abandon")


def _run_test_program(environ: Mapping[str, str], run_dir: str, options: list[str], listen: str, host: str) -> str:
    return _run_appswitch(environ, "run", run_dir, *options, "--", sys.executable, "-IS", "-c", _PROGRAM, listen, host)


def _run_appswitch(environ: Mapping[str, str], command: str, run_dir: str, *args: str) -> str:
    """Run an `appswitch` command. Return its error message, or "" on success."""
    try:
        result = subprocess.run(
            autostart.own_command(command, "--run-dir", run_dir, *args),
            env=environ,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=_TIMEOUT,
            start_new_session=True,
        )
    except subprocess.TimeoutExpired:
        return f"`appswitch {command}` timed out after {_TIMEOUT} s: check the host's load, and `appswitch logs`"
    if result.returncode == 0:
        return ""
    lines = result.stderr.decode(errors="replace").splitlines()
    default = f"`appswitch {command}` exited with {result.returncode}: check `dmesg` for what killed it"
    return lines[-1].removeprefix("appswitch: ") if lines else default


@contextmanager
def _signals_deferred() -> Iterator[None]:
    """Defer termination signals until the block ends, so that Ctrl-C leaves no temporary switch behind."""
    received: list[int] = []
    signums = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
    handlers = {signum: signal.signal(signum, lambda caught, _: received.append(caught)) for signum in signums}
    try:
        yield
    finally:
        for signum, handler in handlers.items():
            signal.signal(signum, handler)
        for caught in received:
            signal.raise_signal(caught)
