"""Builds and executes the `appswitch run` command line that starts a part (one entry of app.toml)."""

import gc
import os
import signal
import subprocess
import sys
import traceback
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from importlib import import_module
from typing import NoReturn

from appswitch.app import delegate
from appswitch.control.paths import RunDir
from appswitch.launch import confine, execution, launcher
from appswitch.linux.process.processes import close_others
from appswitch.util.installation import pinning

#: The exit code of `appswitch run` if it fails itself.
_EXIT_FAILURE = 125


def run_arguments(run_dir: RunDir, options: Sequence[str], command: Sequence[str]) -> list[str]:
    """Return the arguments of `appswitch` that run `command`."""
    return ["run", f"--run-dir={run_dir}", *options, "--", *command]


def run_command(run_dir: RunDir, options: Sequence[str], command: Sequence[str]) -> list[str]:
    """Return the argv of this installation's `appswitch run`."""
    return [*own_command(), *run_arguments(run_dir, options, command)]


def become(argv: Sequence[str], env: Mapping[str, str]) -> NoReturn:
    """Replace the command's process with `argv`."""
    variables = {os.fsencode(name): os.fsencode(value) for name, value in env.items()}
    if delegate.is_active():
        raise delegate.Execution(argv, variables)
    execution.exec_program(argv[0], argv, variables)


def start(
    arguments: Sequence[str],
    folder: str,
    env: Mapping[str, str],
    stdin: int,
    output: int,
    take_terminal: Callable[[], None] | None = None,
) -> subprocess.Popen[bytes]:
    """Start `appswitch` with these arguments in a new session. Raises OSError.

    With `take_terminal`, which the child calls, it gets a process group of the caller's session instead.

    If the installation has changed, another version or none would be executed. The child then runs the command from
    the modules that this process has pinned, and never reaches Popen's exec.
    """
    steps = [take_terminal] if take_terminal else []
    if pinning.has_changed():
        steps.append(partial(_run_pinned, arguments, env))
    elif execution.inherited_ignored_signals():  # otherwise Popen restores the default signals
        steps.append(execution.restore_signals)

    def prepare() -> None:
        for step in steps:
            step()

    return subprocess.Popen(
        [*own_command(), *arguments],
        stdin=stdin,
        stdout=output,
        stderr=output,
        cwd=folder,
        env=env,
        start_new_session=take_terminal is None,
        process_group=0 if take_terminal else None,
        preexec_fn=prepare if steps else None,  # Popen is quicker without
    )


def own_command() -> list[str]:
    """Return the argv of this installation's `appswitch`. Its Python ignores the part's PYTHONPATH and the like."""
    path = [os.path.abspath(entry) for entry in sys.path if entry]
    code = f"import sys; sys.path[:] = {path!a}; from appswitch.__main__ import main; sys.exit(main())"
    compiled = launcher.installed() if " " not in sys.executable else None
    # The compiled launcher takes the interpreter and its flags as one argument, as in a "#!" line.
    python = [str(compiled), f"{sys.executable} -IS"] if compiled else [sys.executable, "-IS"]
    return [*python, f"-c{code}"]


def _run_pinned(arguments: Sequence[str], env: Mapping[str, str]) -> NoReturn:
    """Run `appswitch` in this forked process, after resetting what an exec would have reset."""
    code = _EXIT_FAILURE
    try:
        gc.freeze()  # otherwise garbage could close descriptors whose numbers have been reused
        signal.set_wakeup_fd(-1)
        for number in signal.valid_signals():
            if callable(signal.getsignal(number)):
                signal.signal(number, signal.SIG_DFL)
        signal.signal(signal.SIGPIPE, signal.SIG_IGN)  # as in any Python; Popen has restored it
        close_others({0, 1, 2})  # this also lets Popen return in the parent
        # The inherited streams remember what kind of file they had.
        sys.stdout = os.fdopen(1, "w", closefd=False)
        sys.stderr = os.fdopen(2, "w", buffering=1, errors="backslashreplace", closefd=False)
        confine.replace_environment(env)
        sys.argv[1:] = arguments
        code = import_module("appswitch.__main__").main()
    except BaseException:
        traceback.print_exc()
    finally:
        os._exit(code)
