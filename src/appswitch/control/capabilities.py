"""Determines which features a running switch supports, so that a command can refuse what it would ignore.

The switch may be older than the command, and it ignores unknown options. It announces its capabilities in the reply to
`status`. Their names are in `model.capabilities`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from appswitch.model.capabilities import (
    ADDED_IN_0_2,
    ALLOW_LISTS,
    DIRECT_DNS,
    EGRESS_PROXY,
    EXCLUSIVE_PORTS,
    FORWARD,
    FORWARDERS,
    HEALTH_CUT,
    HOST_PORTS,
    IO_URING,
    KERNEL_BIND,
    RESTART_CALLS,
    SANDBOX,
    TRAP_EPOLL,
    WAIT_IN_BACKGROUND,
)
from appswitch.model.capabilities import CURRENT as CURRENT


def release(status: Mapping[str, Any]) -> str:
    """Return the switch's real version. 0.2.0 calls itself 0.1.0, but differs by reporting its gateway role."""
    return "0.2.0" if "capabilities" not in status and "gateway" in status else str(status["version"])


def from_status(status: Mapping[str, Any]) -> set[str]:
    """Return the capabilities of the switch that sent `status`. They are inferred up to version 0.2.0."""
    return set(status.get("capabilities", ADDED_IN_0_2 if release(status) == "0.2.0" else ()))


def needed_to_run(request: Mapping[str, Any]) -> dict[str, str]:
    """Map each option of a `register` request that not every switch supports to the capability that it needs."""
    options = request["options"]
    needed = {f"--{name.replace('_', '-')}": "health" for name in options if name.startswith("health")}
    # A Procfile implies --exclusive-ports, and must still start under a switch up to 0.4.0. `app up` warns instead.
    is_part = any(tag.startswith("app.part=") for tag in request.get("tags") or ())
    is_forwarder = options.get("health") == "reported" or "forward.localhost=machine" in (request.get("tags") or ())
    for used, option, capability in (
        (request["hostname"] is not None, "--hostname", "hostname"),
        ("weight" in options, "--weight", "balancing"),
        (options.get("balance") in ("least-connections", "hash"), f"--balance {options.get('balance')}", "balancing"),
        (options.get("exclusive_ports") and not is_part, "--exclusive-ports", EXCLUSIVE_PORTS),
        ("health_cut" in options, "--health-cut", HEALTH_CUT),
        (is_forwarder, "parts with `outside`", FORWARDERS),
        (options["at"], "--at", "gateways"),
        (options.get("open"), "--open", "apps"),
        (options.get("host_port"), "--host-port", HOST_PORTS),
        (options.get("egress_allow"), "--egress-allow", ALLOW_LISTS),
        (options.get("egress_audit"), "--egress-audit", ALLOW_LISTS),
        (options.get("direct_dns"), "--direct-dns", DIRECT_DNS),
        (options.get("sandbox"), "--sandbox", SANDBOX),
        (options.get("forward"), "--forward", FORWARD),
        (options.get("wait_in_background"), "--wait-in-background", WAIT_IN_BACKGROUND),
        (str(options.get("egress_proxy", "none")).strip().lower() != "none", "--egress-proxy", EGRESS_PROXY),
        (options.get("link"), "--link", "apps"),
        (options.get("generator") == "ptrace", "--generator ptrace", "generators"),
        (options.get("generator") == "kernel", "this version's --generator kernel", KERNEL_BIND),
        (options.get("restart_calls") == "always", "--restart-calls always", RESTART_CALLS),
        (options.get("trap_epoll") == "always", "--trap-epoll", TRAP_EPOLL),
        (options.get("io_uring"), "--io-uring", IO_URING),
        (options.get("egress") == "gateway", "--egress gateway", "gateways"),
    ):
        if used:
            needed[option] = capability
    return needed
