"""Determines which features a running switch supports, so that a command can refuse what it would ignore.

The switch may be older than the command, and it ignores unknown options. It announces its capabilities in the reply to
`status`. Their names are in `model.capabilities`.
"""

from collections.abc import Mapping
from typing import Any

from appswitch.model.capabilities import ADDED_IN_0_2, FORWARDERS
from appswitch.model.capabilities import CURRENT as CURRENT
from appswitch.model.options.program_spec import ProgramSpec


def release(status: Mapping[str, Any]) -> str:
    """Return the switch's real version. 0.2.0 calls itself 0.1.0, but differs by reporting its gateway role."""
    return "0.2.0" if "capabilities" not in status and "gateway" in status else str(status["version"])


def from_status(status: Mapping[str, Any]) -> set[str]:
    """Return the capabilities of the switch that sent `status`. They are inferred up to version 0.2.0."""
    return set(status.get("capabilities", ADDED_IN_0_2 if release(status) == "0.2.0" else ()))


def needed_to_run(request: Mapping[str, Any]) -> dict[str, str]:
    """Map each option of a `register` request that not every switch supports to the capability that it needs."""
    given = ProgramSpec.from_request(request).given
    tags = request.get("tags") or ()
    # A Procfile implies --exclusive-ports, and must still start under a switch up to 0.4.0. `app up` warns instead.
    if any(tag.startswith("app.part=") for tag in tags):
        given.pop(ProgramSpec.exclusive_ports, None)
    if str(given.get(ProgramSpec.egress_proxy)).strip().lower() == "none":
        given.pop(ProgramSpec.egress_proxy, None)
    needed = {field.usage(value): name for field, value in given.items() if (name := field.capability_for(value))}
    if given.get(ProgramSpec.health) == "reported" or "forward.localhost=machine" in tags:
        needed["parts with `outside`"] = FORWARDERS
    if capability := needed.pop("--generator kernel", None):  # 0.3.0 has another generator of that name
        needed["this version's --generator kernel"] = capability
    return needed
