"""The entry point with which a keeper of any version executes its replacement, for a restart or an upgrade.

Every release runs `from appswitch.switch import daemon; daemon.succeed(fd)` in a new interpreter, so this module's name
cannot change. Like `appswitch up`, it starts a program, and so names the product's assembly. No module imports it.
"""

from importlib import import_module

from appswitch.switch import startup


def succeed(memory: int) -> None:
    """Run the keeper with all features. `memory` is the memfd with the state of the previous keeper."""
    startup.succeed(memory, import_module("appswitch.assembly").FEATURES)
