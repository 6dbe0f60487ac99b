"""The error that a switch reports to its clients."""


class SwitchError(Exception):
    """The switch cannot do what was asked. The message is one sentence that says why, and what to do next."""
