"""Decides whether a command line may run with all imports lazy, which nearly halves the start of a listing.

That suits only a command that does its work, prints and exits. It must never apply to one that starts the switch or a
runner, or that changes its user or mount namespace: messages register themselves when their modules are imported, and a
late import could load a file that another user controls. So a command is eager unless it is listed here.
"""

_HELP = ("-h", "--help")
_COMMANDS = {
    *("allow", "audit", "completion", "config", "denials", "down", "drain", "events", "fault", "flows", "inspect"),
    *("join", "key", "leave", "logs", "members", "policy", "profile", "ps", "reservations", "resolve", "services"),
    *("status", "stop", "tag", "token", "top", "trust", "undrain", "version", "wait", "help", "--version"),
    *("apparmor", "container", "debug", "home", "ui"),
}
_APP_SUBCOMMANDS = ("ps", "logs", "config", "env")


def are_safe(argv: list[str]) -> bool:
    """Return whether the command with these arguments only prints and exits."""
    if not argv or argv[0] in _COMMANDS or argv[0] in _HELP:
        return True
    if argv[0] == "app" and len(argv) > 1 and argv[1] in _APP_SUBCOMMANDS:
        return True
    # After more words, a request for help may be a program's own.
    return argv[-1] in _HELP and len(argv) <= (3 if argv[0] == "app" else 2)
