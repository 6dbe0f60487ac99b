"""What a running switch can do. It may be older than the command, and it ignores options that it does not know.

A switch announces its capabilities in `status`. The names are in `model.capabilities`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from appswitch.model.capabilities import ADDED_IN_0_2
from appswitch.model.capabilities import CURRENT as CURRENT


def release(status: Mapping[str, Any]) -> str:
    """The switch's real version. 0.2.0 calls itself 0.1.0, but reports its gateway role."""
    return "0.2.0" if "capabilities" not in status and "gateway" in status else str(status["version"])


def of(status: Mapping[str, Any]) -> set[str]:
    return set(status.get("capabilities", ADDED_IN_0_2 if release(status) == "0.2.0" else ()))


def needed_to_run(request: Mapping[str, Any]) -> dict[str, str]:
    """The options in a `register` request that not every switch supports, each with the capability that it needs."""
    options = request["options"]
    needed = {f"--{name.replace('_', '-')}": "health" for name in options if name.startswith("health")}
    for used, option, capability in (
        (request["hostname"] is not None, "--hostname", "hostname"),
        ("weight" in options, "--weight", "balancing"),
        (options.get("balance") in ("least-connections", "hash"), f"--balance {options.get('balance')}", "balancing"),
        (options["at"], "--at", "gateways"),
        (options.get("open"), "--open", "apps"),
        (options.get("link"), "--link", "apps"),
        (options.get("generator") in ("ptrace", "kernel"), f"--generator {options.get('generator')}", "generators"),
        (options.get("egress") == "gateway", "--egress gateway", "gateways"),
    ):
        if used:
            needed[option] = capability
    return needed
