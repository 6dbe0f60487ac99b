"""Ends a forked process without returning into its parent's code, and without hiding an exception.

A failure is reported without any import, because a sandbox may have changed the installed files by then.
"""

import os
lazy from collections.abc import Callable
lazy from typing import NoReturn

_STDERR = 2
_MAX_ERROR_LENGTH = 300


def print_failure(message: str) -> None:
    os.write(_STDERR, f"appswitch: {message}\n".encode())


def run_and_exit(
    name: str, body: Callable[[], object], report: Callable[[str], object] = print_failure, failure_code: int = 1
) -> NoReturn:
    """Call `body`, and exit with 0. After an exception, pass its description to `report`, and use `failure_code`."""
    code = failure_code
    try:
        body()
        code = 0
    except KeyboardInterrupt, BrokenPipeError:
        pass  # nobody waits for the result any more
    except BaseException as error:
        report(_describe(name, error))
    finally:
        os._exit(code)


def _describe(name: str, error: BaseException) -> str:
    """Return one printable line with the exception and the place that raised it."""
    place = ""
    entry = error.__traceback__
    while entry is not None:
        place = f"{os.path.basename(entry.tb_frame.f_code.co_filename)}:{entry.tb_lineno}"
        entry = entry.tb_next
    cause = f"{type(error).__name__} at {place}: {error}".encode("unicode_escape").decode()
    return f"{name} failed unexpectedly ({cause[:_MAX_ERROR_LENGTH]}): please report it"
