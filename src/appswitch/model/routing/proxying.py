"""Decides how a program with `--egress-proxy` reaches a destination that its allow list and the policy have allowed.

Nothing here can allow a destination. It chooses between the proxy and the direct way, or denies.

If several names on the list have the same real address, the proxy is asked for the one that the program has used last.

A program with an allow list cannot connect to the address and port of its own `--egress-proxy`, even if both the list
and `no_proxy` include them, because that would lead to every site.
"""

from collections.abc import Sequence

from appswitch.model import domains, stand_ins
from appswitch.model.address import is_link_local, unpack
from appswitch.model.options import no_proxy
from appswitch.model.options.allow_list import NameMatch
from appswitch.model.options.proxy import Proxies
from appswitch.model.routing.egress import OUTSIDE
from appswitch.model.routing.granting import Restriction, denial_rule, entry_for
from appswitch.model.routing.results import ByProxy, Deny, Direct
from appswitch.model.service import TCP

_UDP_RULE = "the proxy carries only TCP: to send this directly, name it in no_proxy"
STRAY_STAND_IN = Deny("this address only stands in for a name behind a proxy: look the name up", OUTSIDE, outside=True)


def names_behind(proxies: Proxies, stand_in: bytes, names: Sequence[str]) -> tuple[str, ...]:
    """Return those of an address's names for which it can stand in. A DNS server may have given it to others."""
    return tuple(name for name in names if proxies.used and stand_in in stand_ins.addresses_for(name))


def choose_path(
    proxies: Proxies,
    restriction: Restriction | None,
    allowed: Direct,
    to: tuple[bytes, int],
    protocol: int,
    names: Sequence[str],
) -> Direct | ByProxy | Deny:
    """Choose the way to a destination. `names` are those of its address that the policy allows, the latest first."""
    assert proxies.used is not None
    address, port = to
    enforces_allow_list = restriction is not None and not restriction.audit
    name = next((each for each in names if _may_name(restriction, each, port)), "")
    is_stand_in = stand_ins.is_stand_in(address)
    if is_stand_in and not name:  # only a range has allowed it
        return (
            Deny(denial_rule(entry_for(names[0], address, port)), OUTSIDE, outside=True, name=names[0])
            if names
            else STRAY_STAND_IN
        )
    is_exempt = not is_stand_in and (
        is_link_local(address)  # the proxy would connect to its own host's, and return that host's credentials
        or no_proxy.has_address(proxies.no_proxy, address, port)
        or any(no_proxy.has_name(proxies.no_proxy, each, port) for each in ([name] if name else names))
    )
    if protocol != TCP:
        return allowed if is_exempt else Deny(_UDP_RULE, OUTSIDE, outside=True, name=name)
    may_be_proxy = enforces_allow_list and port == proxies.used.port
    if is_exempt and not may_be_proxy:
        return allowed
    return ByProxy(
        allowed.client,
        allowed.verdict,
        name or unpack(address),
        is_exempt,
        names=allowed.names,
        unenforced=allowed.unenforced,
    )


def _may_name(restriction: Restriction | None, name: str, port: int) -> bool:
    """Return whether the proxy may be asked for this name. It may resolve it to any address."""
    return restriction is None or restriction.audit or bool(restriction.allowed.match_name(name, port))


def may_stand_in(proxies: Proxies, restriction: Restriction | None, name: str, search_domains: Sequence[str]) -> bool:
    """Return whether a name that may be looked up gets a stand-in address if the host's resolvers give it none."""
    if proxies.used is None or not domains.is_name(name) or "." not in name:  # a short name may be a late program's
        return False
    if no_proxy.has_name(proxies.no_proxy, name, no_proxy.EVERY_PORT):
        return False
    if restriction is not None and restriction.allowed.match_name(name) is NameMatch.EXACT:
        return True
    # An answer for a name below a search domain would end a resolver's search at its first guess.
    return not name.endswith(tuple(f".{domain.lower().rstrip('.')}" for domain in search_domains))
