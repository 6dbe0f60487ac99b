"""Checks the arguments of the testing API at the call, where a wrong one would otherwise fail much later."""

import signal

from appswitch.app.file.document import STOP_SIGNALS, stop_signal_named


def signal_number(keyword: str, value: int | str) -> int:
    """Return the number of a signal that is given by its number, or by its name as in app.toml. Raises ValueError."""
    number = stop_signal_named(value) if isinstance(value, str) else value
    if isinstance(number, int) and not isinstance(number, bool) and 0 <= number < signal.NSIG:
        return number
    raise ValueError(f"{keyword} takes a signal's number or one of {', '.join(STOP_SIGNALS)}, not {value!r}")


def check_timeout(value: object) -> None:
    """Raise TypeError unless the value is a number."""
    if not isinstance(value, int | float):
        raise TypeError(f"timeout takes a number of seconds, not {value!r}")


def check_port(value: object) -> None:
    """Raise ValueError unless the value is a port."""
    if not (str(value).isdecimal() and 0 < int(str(value)) < 65536):
        raise ValueError(f"port takes a number from 1 to 65535, not {value!r}")
