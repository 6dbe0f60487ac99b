"""The option and the variable that turn the plugin off. This module must load on every operating system."""

import os

OFF_VARIABLE = "PYTEST_NO_APPSWITCH"


def refusal(reason: object) -> str:
    """Return the message for a run that cannot have its private network, which names the way to do without one."""
    return f"{str(reason).rstrip('.')}; to run the tests without AppSwitch, add --no-appswitch or set {OFF_VARIABLE}=1"


def turned_off_by(has_option: bool) -> str:
    """Return the name of the option or variable that turns the plugin off, or "" if it is on."""
    if has_option:
        return "--no-appswitch"
    is_set = os.environ.get(OFF_VARIABLE, "").strip().lower() not in ("", "0", "false", "no", "off")
    return OFF_VARIABLE if is_set else ""
