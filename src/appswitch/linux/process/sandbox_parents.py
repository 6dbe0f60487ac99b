"""Names the two processes that stand between a sandbox's caller and its command (`features.sandbox.job`)."""

from appswitch.linux import libc

#: The process that `run` has started as, and its child, the first process of the sandbox's PID namespace.
OUTER, INIT = "appswitch-run", "appswitch-box"
_PR_SET_NAME = 15


def take_name(name: str) -> None:
    libc.call("prctl", _PR_SET_NAME, name.encode() + b"\0", 0, 0, 0)
