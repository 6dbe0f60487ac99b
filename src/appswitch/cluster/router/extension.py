"""The interface through which a secure cluster attaches to the router, with its implementation for a shared key.

With a shared key, gossip's encryption is the only check: any host with the key is a member with all rights. A
secure cluster (features/secure) overrides every method. The router asks them in this order:

1. Before gossip starts, `prepare`, `obtain_credentials` and `open` may refuse to run this host (router.py).
2. `admits` checks each member's name against its address (router.py passes it to gossip).
3. The signatures that `sign_rows` installs check each update of a member's rows (cluster/replica.py).
4. `verify_policy` checks the versions that members announce, before this host carries traffic (policy_gate.py).
5. `verify_request` checks each request that would change this host (host_queries.py).

The supervisor imports this module too, so it must not load asyncio or the router's components.
"""

from collections.abc import Callable, Coroutine, Iterable, Mapping
from dataclasses import dataclass
from typing import Any, Protocol

from appswitch.cluster.gossip.member import Member
from appswitch.cluster.ring import Ring
from appswitch.cluster.router.membership import SECURE_UNSUPPORTED, Address, HostAddresses, Membership
from appswitch.control.channel import messages
from appswitch.control.errors import SwitchError
from appswitch.table.store import Table
lazy from appswitch.cluster.mirror import Mirror

_NO_SUPPORT = "this switch runs without support for secure clusters"


class RouterInterface(Protocol):
    """The parts of the router that an implementation of `ClusterSecurity` may use."""

    @property
    def here(self) -> HostAddresses:
        """This host's address outside the tunnel."""

    @property
    def settings(self) -> Membership:
        """The membership, with the current options of the tunnel."""

    @property
    def ring(self) -> Ring:
        """The cluster's shared keys."""

    def on_ring_received(self, ring: Ring) -> None:
        """Merge the keys that another member has sent."""

    def live_names(self) -> list[str]:
        """Return the names of the other members that gossip sees alive."""

    def left_names(self) -> list[str]:
        """Return the names of the members that have announced their shutdown."""

    def on_trust_changed(self, removed_names: list[str]) -> None:
        """Handle a change of the certified members. `removed_names` are those that have lost their certificate."""

    def on_reenrolled(self) -> None:
        """Have this router replaced, because the host has joined again with new keys."""

    def spawn(self, work: Coroutine[Any, Any, object]) -> None:
        """Run a coroutine in the background."""


@dataclass(frozen=True, slots=True)
class SecurityContext:
    """What the router passes to its `ClusterSecurity`. `starting` is False if only the router has restarted."""

    settings: Membership
    membership_path: str
    starting: bool
    table: Table
    mirror: "Mirror"  # noqa: UP037  # unquoted, defining this class would import it
    router: RouterInterface


class ClusterNetwork:
    """Tells at which addresses the members reach each other. In this implementation, those are the hosts' own."""

    def gossip_address(self) -> str | None:
        """Return this host's address in the tunnel, if gossip runs there. It is fixed before gossip starts."""
        return None

    def traffic_address(self) -> str | None:
        """Return this host's address in the tunnel, once the programs' traffic must go there."""
        return None

    def needs_restart(self) -> bool:
        """Return whether gossip must move into the tunnel, which takes a new router."""
        return False

    def seeds(self, given: list[Address]) -> list[Address]:
        """Return the gossip addresses to join through, in place of those from a token or the saved membership."""
        return given

    async def find_members_at(self, seed: Address) -> bool:
        """Ask a seed where the tunnel's other ends are, before gossip contacts them. Return False if it is silent."""
        return True

    def outer_addresses(self, members: Iterable[Member]) -> list[Address]:
        """Return the addresses of these members outside any tunnel."""
        return [(member.address, member.port) for member in members]

    def locate(self, absent: list[Member]) -> list[Member]:
        """Return those of the remembered members that may still return, each at its gossip address."""
        return absent

    def describe_tunnels(self) -> dict[str, dict[str, Any] | None]:
        """Return the `tunnel` field of each member's row in `appswitch members`, by name."""
        return {}


class ClusterSecurity:
    """Decides who is a member, and what a member may do. This implementation trusts all who have the shared key."""

    def __init__(self, context: SecurityContext) -> None:
        self._context = context
        self.network = ClusterNetwork()

    # Starting

    def prepare(self) -> None:
        """Raise SwitchError if this host must not run. This is called first, before the host has an address."""
        if self._context.settings.needs_certificate or self._context.table.trust.authority() is not None:
            raise SwitchError(SECURE_UNSUPPORTED)

    async def obtain_credentials(self) -> Ring | None:
        """Load or request this host's certificate, or raise SwitchError. Return any shared keys that came with it."""
        return None

    async def open(self, wildcard: str) -> None:
        """Bring up the tunnel on this wildcard address, before gossip starts. May raise SwitchError."""

    def start_tasks(self) -> None:
        """Start any background work, once gossip runs."""

    # Admitting, signing and verifying

    def has_certificate(self) -> bool:
        """Return whether this host has a certificate and a tunnel."""
        return False

    def removal_error(self) -> str | None:
        """Return why this host has ceased to be a member, if it has. Called before a join or a change of keys."""
        return None

    async def use_token(self, token: str) -> bool:
        """Remember a join token. If this host was removed for its absence, enroll again and return True.

        Raises SwitchError if that fails.
        """
        return False

    def admits(self, name: str, address: str) -> bool:
        """Return whether gossip may accept a member of this name at this address."""
        return True

    def sign_rows(self, on_forged: Callable[[str, bytes], None]) -> None:
        """Make the replica sign and verify rows, if gossip runs in a tunnel. `on_forged` gets a host and signature."""

    def verify_policy(self, authority: bytes, id_: str, proof: bytes) -> bool:
        """Return whether the authority has signed a policy version. This is called only if the table names one."""
        return False

    def sign_request(self, host: str, uid: int | None, request: Mapping[str, Any]) -> str | None:
        """Return any signature that a request needs to change `host`. Raises SwitchError if this host may not ask."""
        return None

    def verify_request(self, uid: int | None, request: Mapping[str, Any], signature: object) -> bool:
        """Return whether another host's request may change this host."""
        return True

    # Events and commands

    def on_address_change(self) -> None:
        """Handle a new address of this host."""

    def on_table_change(self) -> None:
        """Handle a change of this host's rows."""

    def publish_status(self) -> None:
        """Write this host's problems into the table. This is called with each periodic update of the member list."""

    async def answer_trust(self, request: Mapping[str, Any], names: list[str]) -> dict[str, Any]:
        """Carry out `appswitch trust`, and return the reply. `names` are the members that have not left."""
        return {"ok": False, "error": _NO_SUPPORT}

    async def release_reservations(self, request: messages.Release) -> dict[str, Any]:
        """Release names that are reserved for absent hosts, and return the result. Raises SwitchError."""
        raise SwitchError(_NO_SUPPORT)

    # Stopping

    async def before_leaving(self) -> None:
        """Save what the next router needs, before gossip announces that this host leaves."""

    def has_running_clone(self) -> bool:
        """Return whether another machine runs under this host's identity, so that no departure may be announced."""
        return False

    async def after_leaving(self) -> None:
        """Give up this host's certificate if it leaves for good. This is the last thing that the router does."""
