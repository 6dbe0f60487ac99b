"""Decides which programs of ordinary users serve only their own user, because a real server may have their identity.

A program's name and address take precedence over the outside. Under root's switch, one user could thus take what all
users' programs send to an outside server. So such a program's claims are *private*, unless an [[owner]] entry grants
them: for the programs of other users, its names and its address mean what they would without it.
"""

from collections.abc import Iterable, Sequence
from ipaddress import IPv4Network, ip_address
from typing import NamedTuple

from appswitch.model.address import unpack
from appswitch.model.apps import app_tags
from appswitch.model.identity import Claim, Identity
from appswitch.model.policy.owners import Owners
from appswitch.model.policy.party import Party

#: The last labels of most outside names, besides those of countries. Any user can give a program the tags of a copy, so
#: a name with such an ending never counts as a copy's.
_OUTSIDE_ENDINGS = frozenset(
    ("arpa", "biz", "com", "edu", "gov", "info", "int", "mil", "net", "org")
    + ("corp", "example", "home", "internal", "intranet", "lan", "local", "localdomain", "test")
)
_COUNTRY_CODE_LENGTH = 2


class Ungranted(NamedTuple):
    """The outside names and the outside address of a program that no [[owner]] entry grants to its user."""

    names: Sequence[str] = ()
    address: str = ""

    def __bool__(self) -> bool:
        return bool(self.names or self.address)


def ungranted(
    identity: Identity, hostname: str | None, claimant: Party, owners: Owners, virtual_range: IPv4Network
) -> Ungranted:
    """Return what makes the claims of an ordinary user's program private. `claimant` has that user and the host."""
    is_in_copy = app_tags.in_application(identity.name, identity.tags)
    names = [
        name
        for name in dict.fromkeys(filter(None, (identity.name, hostname)))
        if _is_outside_name(name, is_in_copy=is_in_copy) and not owners.grants_name(claimant, name)
    ]
    address = unpack(identity.vip)
    is_outside = identity.named and not identity.derived and ip_address(address) not in virtual_range
    return Ungranted(names, address if is_outside and not owners.grants_address(claimant, identity.vip) else "")


def _is_outside_name(name: str, *, is_in_copy: bool) -> bool:
    _, dot, ending = name.rpartition(".")
    is_country = len(ending) == _COUNTRY_CODE_LENGTH and ending.isalpha()
    return bool(dot) and (not is_in_copy or is_country or ending in _OUTSIDE_ENDINGS)


def audience(first: Claim, admitted: Iterable[Claim]) -> list[int] | None:
    """Return the users whose programs see a virtual IP or one of its names, or None for all.

    `admitted` has the claims to the virtual IP, and `first` is the earliest of them to it or to that name. That one
    decides, so that joining a program neither opens it nor takes its clients away.
    """
    return sorted({claim.uid for claim in admitted}) if first.private else None


def warning(claims: Ungranted, claimant: Party) -> str:
    """Say who can reach a program, and which entry of the policy would open it to all users."""
    subjects = [f"the name {name}" for name in claims.names] + [f"the address {claims.address}"] * bool(claims.address)
    names = ", ".join(f'"{name}"' for name in claims.names)
    keys = [f"name = [{names}]"] * bool(names) + [f'ip = "{claims.address}"'] * bool(claims.address)
    user = f'"{claimant.user}"' if claimant.user else str(claimant.uid)
    keys.append(f"by = {{ user = {user} }}")
    return (
        f"only programs of user {claimant.user or claimant.uid} can reach this one, because an outside server may have "
        f"{' and '.join(subjects)}; to serve all users, have root add an [[owner]] entry to the policy, with "
        f"the lines {' and '.join(f'`{key}`' for key in keys)}"
    )


def joining_warning(users: Iterable[int]) -> str:
    """Say who can reach a program that has joined private claims."""
    return (
        f"only programs of the users {', '.join(map(str, users))} can reach this one, because it shares its address "
        "with a user's program that the policy gives no [[owner]] entry"
    )
