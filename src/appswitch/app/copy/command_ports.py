"""Completes the plan of a start command with its ports: those that it is awaited for, and those of --expose."""

import ipaddress
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress

from appswitch.app.copy.locate import Copy
from appswitch.app.file import git_layout, start_command
from appswitch.app.plan import Plan
from appswitch.app.usual_ports import UsualPorts
from appswitch.control.errors import SwitchError
from appswitch.linux.network import addresses
from appswitch.model.identity import Refusal
from appswitch.model.options import exposure
from appswitch.model.options.program_spec import ProgramSpec

_CONTAINER_BRIDGE = re.compile(r"docker\d+|br-[0-9a-f]{12}|(cni-)?podman\d+")


def added(copy: Copy, plan: Plan) -> Plan:
    """Raises SwitchError if --expose is wrong, or the application has a file."""
    if not plan.command:
        if copy.choices.expose:
            raise SwitchError("--expose is for a start command: in an app.toml, give the part the key `expose` instead")
        return plan
    part = plan.parts[start_command.PART]
    part = part._replace(
        usual_ports=_usual_ports(copy, plan),
        options=part.options.adding(ProgramSpec.expose, *dict.fromkeys(_exposures(copy.choices.expose))),
    )
    return plan._replace(parts={part.key: part})


def _usual_ports(copy: Copy, plan: Plan) -> UsualPorts:
    """Return the ports of the command's last start in this copy, or else in another of the application's."""
    repository = str(git_layout.repository(copy.file.parent))
    runs = [
        run
        for run in copy.copies.runs
        if run.record and start_command.is_command(run.file) and list(run.origin.command) == list(plan.command)
        if (run.origin.repository, run.origin.application) == (repository, plan.application)
    ]
    runs.sort(key=lambda run: (run.digest == plan.digest, run.state.saved_at()), reverse=True)
    known = (UsualPorts(*row.usual_ports) for run in runs for row in run.status.parts)
    return next((ports for ports in known if ports.all), UsualPorts())


def _exposures(texts: Sequence[str]) -> Iterator[str]:
    """Yield the values for `run --expose`. A wildcard address would collide with the URLs, which are at loopback."""
    for text in texts:
        try:
            wanted = exposure.parse(text)
        except Refusal as refusal:
            raise SwitchError(str(refusal)) from None
        is_wildcard = wanted.address in ("", exposure.ANY4, exposure.ANY6)
        for address in _machine_addresses(wanted.address) if is_wildcard else [wanted.address]:
            yield f"{wanted._replace(address=address).places()[0]}:{wanted.port}"


def _machine_addresses(wildcard: str) -> list[str]:
    """Return the addresses at which others can reach this machine. Without a family, IPv4 is preferred."""
    found = []
    with suppress(OSError):
        assigned = (each for each in addresses.assigned() if each.preferred and not each.link_local)
        assigned = (each for each in assigned if not _CONTAINER_BRIDGE.fullmatch(each.interface))
        found = [each.address for each in assigned if not ipaddress.ip_address(each.address).is_loopback]
    v4, v6 = [each for each in found if ":" not in each], [each for each in found if ":" in each]
    if not (chosen := {exposure.ANY4: v4, exposure.ANY6: v6}.get(wildcard, v4 or v6)):
        raise SwitchError("--expose needs an address that other machines can reach, and this one has none: connect it")
    return chosen
