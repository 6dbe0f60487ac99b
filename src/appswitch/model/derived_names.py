"""Decides who may take a name that AppSwitch derives from another, as `instances.web` is derived from `web`.

A program's own name takes precedence in DNS, so such a program would answer in place of `web`. The two names therefore
cannot belong to different users. As with one name, the earlier program wins, and root may take any.
"""

import re
from collections.abc import Collection

from appswitch.model.identity import Claim, Refusal
from appswitch.model.instance_address import listed_name

#: Matches the name of an SRV record, and that of the marker which says that an application's part is ready.
_SERVICE_OR_MARKER = re.compile(r"(?:(?:_[^.]+\.)?_(?:tcp|udp)|[^.]+\.ready)\.(.+)")


def source_name(name: str) -> str | None:
    """Return `web` for `instances.web`, `_80._tcp.web` and `migrate.ready.web`, and None for an ordinary name."""
    match = _SERVICE_OR_MARKER.fullmatch(name)
    return listed_name(name) or (match[1] if match else None)


def check(name: str, uid: int, claims: Collection[Claim], *, is_shared: bool) -> None:
    """Raise Refusal if a name is derived from one that another user has claimed, or the other way round."""
    own_names = {claim.name for claim in claims if claim.uid == uid}
    if uid == 0 or is_shared or name in own_names:
        return
    source = source_name(name)
    for claim in claims:
        if claim.name is None or claim.name in own_names or claim.open:
            continue
        is_derived = claim.uid != 0 and claim.name.endswith(name) and source_name(claim.name) == name
        if claim.name == source or is_derived:
            where = f" on host {claim.host}" if claim.host else ""
            raise Refusal(
                f"the name {name!r} goes with {claim.name!r}, which belongs to a running program of user "
                f"{claim.uid}{where}: choose another"
            )
