"""`SwitchError`, the error that the switch and the commands report to the user."""


class SwitchError(Exception):
    """The switch cannot do what was asked. The message is one sentence that says why, and what to do next."""
