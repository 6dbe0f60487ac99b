"""Predicts what a connection to an outside DNS name would do, for `appswitch resolve`. It sends no query."""

from collections.abc import Iterator

from appswitch.control.errors import SwitchError
from appswitch.model import domains
from appswitch.model.address import pack
from appswitch.model.identity import DOMAIN
from appswitch.model.options import allow_list
from appswitch.model.policy import by_name
from appswitch.model.policy.verdict import Access
from appswitch.model.routing import granting
from appswitch.model.routing.cluster_ip import Translate
from appswitch.model.routing.egress import OUTSIDE
from appswitch.model.routing.results import Decision, Deny, GoOutside
from appswitch.model.routing.route import Caller
from appswitch.table.routes import Routes

#: Stands for any public address of a name. It is in the discard prefix (RFC 6666), so no rule is about it.
_PUBLIC_ADDRESS = pack("100::1")
_DEFAULT_PORT = 443


def parse_target(text: str, caller: Caller, access: Access, *, is_linked: bool = False) -> tuple[str, list[int]] | None:
    """Parse NAME[:PORT] into an outside name and its ports. Return None unless names can decide the connection.

    `is_linked` means that an alias of the caller stands for the name. Raises SwitchError for a URL.
    """
    if not (is_linked or caller.needs_names or by_name.has_domains(access)):
        return None
    if suggested := allow_list.from_url(text):
        raise SwitchError(f"resolve takes NAME or NAME:PORT, not a URL: write {suggested}")
    try:
        name, spans = allow_list.parse_entry(text)
    except ValueError:
        return None
    if not domains.is_name(name) or name.endswith(f".{DOMAIN}"):
        return None
    allowed = caller.restriction.allowed if caller.restriction else allow_list.AllowList(allow_list.NONE)
    if "." not in name and not allowed.match_name(name) and not by_name.is_named(access, name):
        return None  # more likely a misspelt program
    in_rules = [rule.ports for rule in access.policy.rules.naming(name)] if access.policy else []
    listed = allowed.ports_of(name) or sorted({first for ports in in_rules for first, _ in ports})
    return name, [first for first, _ in spans] or listed or [_DEFAULT_PORT]


def decisions(
    routes: Routes, caller: Caller, access: Access, name: str, ports: list[int]
) -> Iterator[tuple[int, Decision]]:
    """Yield each port with the decision for it."""
    restriction = caller.restriction
    is_unlisted = restriction is not None and not (
        restriction.audit or granting.match(restriction.allowed, name, caller.container)
    )
    for port in ports:
        decision, _ = routes.connect(caller, _PUBLIC_ADDRESS, port, access=access, name=name)
        assert not isinstance(decision, Translate)
        if is_unlisted and isinstance(decision, GoOutside):  # a range allows the address, but not the lookup
            decision = Deny(granting.denial_rule(f"{name}:{port}"), OUTSIDE, outside=True, name=name)
        yield port, decision
