"""The options of `appswitch run` for balancing and health checks. The switch checks their values."""

from __future__ import annotations

from typing import TYPE_CHECKING

from appswitch.cli.options import Option, Values

if TYPE_CHECKING:
    from appswitch.launch.check_runner import Runner

OPTIONS = (
    Option(
        "--balance",
        "METHOD",
        "round-robin or random, this host's instances first; spread, least-connections or hash, over all hosts",
        ("round-robin", "random", "spread", "least-connections", "hash"),
    ),
    Option("--weight", "N", "its share of its service's connections, 1 to 1000 (default: 1)"),
    Option("--health", "CHECK", "pass it over while this fails: tcp[:PORT], http[:PORT]:/PATH or cmd:COMMAND"),
    Option("--health-interval", "TIME", "from one check to the next (default: 5s)"),
    Option("--health-timeout", "TIME", "how long a check may take (default: 2s, at most the interval)"),
    Option("--health-failures", "N", "so many failures in a row take it out (default: 3)"),
    Option("--health-successes", "N", "so many passes in a row bring it back (default: 2)"),
)


def wanted(values: Values) -> dict[str, str]:
    """For the options of the request."""
    names = (option.name for option in OPTIONS)
    return {name[2:].replace("-", "_"): given for name in names if (given := values.one(name)) is not None}


def runner(values: Values) -> Runner | None:
    """For --health cmd:COMMAND."""
    kind, _, rest = (values.one("--health") or "").strip().partition(":")
    if kind.lower() != "cmd":
        return None
    from appswitch.launch.check_runner import Runner  # here, for few programs have one

    return Runner(rest)
