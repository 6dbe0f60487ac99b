"""`appswitch debug`: frees a running program from its signal tracer, so that a debugger or profiler can attach."""

import signal
import threading
import time
from collections.abc import Sequence
from contextlib import suppress
from typing import NoReturn

from appswitch.cli.ask import ask, connect_switch
from appswitch.cli.main import print_stderr
from appswitch.cli.output.formatting import printable
from appswitch.cli.parsing.options import RUN_DIR, Command, UsageError, Values
from appswitch.control import client
from appswitch.control.errors import SwitchError
from appswitch.control.requests import AdmitDebugger, Inspect
from appswitch.launch.foreground import start_child

#: Seconds within which the tracers must have exited. A stopped one resumes by itself sooner.
_EXIT_TIMEOUT = 10.0
#: Seconds between checks whether they have, and between attempts to reach a switch that restarts.
_POLL_INTERVAL, _RECONNECT_INTERVAL = 0.02, 0.1
_SEPARATOR_HINT = "put `--` before the debugger's command"


def main(values: Values) -> int:
    if not values.args:
        raise UsageError("debug takes a PROGRAM, and then `--` and the debugger's command")
    target, *command = values.args
    request = AdmitDebugger(target=target)
    connection = connect_switch(values)
    _await_untraced(values, connection.request(request)["result"])
    print_stderr("until this command ends, a signal can make a call of any of the program's processes fail with EINTR")
    if not command:
        print_stderr(printable(f"a debugger can attach to {target} now: press Ctrl-C here when it has finished"))
        _stay_connected(values, request, connection)
    threading.Thread(target=_stay_connected, args=(values, request, connection), daemon=True).start()
    return _run(command)


def _await_untraced(values: Values, programs: Sequence[int]) -> None:
    """Return when no process of these programs is traced. Raises SwitchError if that takes too long."""
    deadline = time.monotonic() + _EXIT_TIMEOUT
    for number in programs:
        while pids := _traced_pids(values, number):
            if time.monotonic() > deadline:
                raise SwitchError(
                    f"the tracer of program {number} has not left process {pids[0]}, probably because that is in the "
                    "middle of a large write or read: try again when it has finished"
                )
            time.sleep(_POLL_INTERVAL)


def _traced_pids(values: Values, number: int) -> list[int]:
    programs = ask(values, Inspect(target=str(number)))["programs"]
    return [process["pid"] for program in programs if program["id"] == number for process in program["traced"]]


def _stay_connected(values: Values, request: AdmitDebugger, connection: client.ControlConnection) -> NoReturn:
    """Hold the connection on which the request lasts, and repeat the request whenever the switch has restarted."""
    while True:
        with connection:
            connection.set_timeout(None)
            connection.wait_closed()
        connection = _repeat(values, request)


def _repeat(values: Values, request: AdmitDebugger) -> client.ControlConnection:
    """Send the request until a switch grants it, and return that connection."""
    while True:
        time.sleep(_RECONNECT_INTERVAL)
        with suppress(SwitchError):
            connection = connect_switch(values)
            try:
                connection.request(request)
            except SwitchError:
                connection.close()
            else:
                return connection


def _run(command: Sequence[str]) -> int:
    """Run the debugger, and return its exit code as a shell would."""
    for number in (signal.SIGINT, signal.SIGQUIT):  # the terminal also sends these to the debugger, which may go on
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, lambda *_: None)
    try:
        debugger = start_child(command)
    except FileNotFoundError:
        return print_stderr(printable(f"{command[0]} is not found: install it, or give its path"), 127)
    except OSError as error:
        return print_stderr(printable(f"cannot execute {command[0]} ({error.strerror}): name a program"), 126)
    signal.signal(signal.SIGTERM, lambda number, _: debugger.send_signal(number))
    code = debugger.wait()
    return code if code >= 0 else 128 - code


COMMAND = Command(
    "debug",
    "[OPTIONS] PROGRAM [-- CMD [ARG...]]",
    "Let a debugger or profiler attach to a running program that AppSwitch traces.",
    (RUN_DIR,),
    main,
    """
A process can have only one tracer. This command makes AppSwitch's own leave the program, runs CMD, and lets it
return when CMD has exited. Without CMD, it waits for Ctrl-C, so that you can attach from elsewhere. Meanwhile, a
signal can make the program's calls fail, as with `run --restart-calls never`.

PROGRAM is an ID from `appswitch ps`, the pid of any of its processes, or a name, part or virtual IP, which means
all such programs on this host. Only the program's owner, root and the switch's user may do this. It is refused
for a program of the ptrace generator, and inside a sandbox.

Exit code: that of CMD; 1 if AppSwitch refuses; 126 if CMD cannot be executed; 127 if it is not found.""",
    takes_args=True,
    option_hints={"-p": _SEPARATOR_HINT, "--pid": _SEPARATOR_HINT},
)
