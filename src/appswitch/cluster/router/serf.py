"""Makes this host a member of a HashiCorp Serf cluster too, through a second gossip node on a separate port.

Serf agents see the host as alive, failed or left, and `appswitch members` lists them. Serf's messages have no effect on
the AppSwitch cluster, whose gossip, keys and rows are never sent there. The Serf side may therefore be unencrypted, or
use a key that others know.
"""

import asyncio
import logging
import random
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial

from appswitch import __version__
from appswitch.cluster.gossip import tags
from appswitch.cluster.gossip.member import Member, MemberEvent
from appswitch.cluster.gossip.node import Node
from appswitch.cluster.gossip.refused import GossipRefused, Rejected
from appswitch.cluster.gossip.serf import VERSIONS, Action, Broadcast, Rekey, Respond, SerfProtocol
from appswitch.cluster.gossip.settings import Address, NodeSettings, Timings
from appswitch.cluster.serf import SerfSettings

log = logging.getLogger("appswitch.router")

#: The gossip tag in which a host advertises its Serf port to the other AppSwitch hosts.
PORT_TAG = "serf"
#: Seconds between attempts to reach agents.
_RETRY_INTERVAL = 3.0
#: Seconds for one attempt.
_JOIN_TIMEOUT = 8.0
#: The number of AppSwitch hosts that are tried as Serf seeds in one round.
_MAX_SEED_HOSTS = 3
#: The number of members to sync with after a successful join.
_MAX_SYNC_MEMBERS = 5
#: Maps gossip's counters to their Serf names. "" means not counted. Unlisted ones count as `serf_refused`.
_COUNTERS = {
    "gossip_sent": "serf_sent",
    "gossip_received": "serf_received",
    "gossip_wrong_key": "serf_wrong_key",
    "gossip_unsealed": "serf_unsealed",
    "gossip_probe_failed": "serf_probe_failed",
    "gossip_udp_lost": "",
    "gossip_stream_failed": "",
    "gossip_send_failed": "",
    "gossip_refuted": "serf_refuted",
    "gossip_whole": "",
}


@dataclass(eq=False, repr=False)
class SerfMember:
    """The Serf gossip node and its callbacks."""

    _settings: SerfSettings
    _name: str
    _label: str
    _timings: Timings
    _add_to_counter: Callable[[str, int], None]
    _on_keys_changed: Callable[[tuple[bytes, ...]], None]
    _on_member_change: Callable[[str], None]  # gets the name of a member that joined, left or failed
    node: Node = field(init=False)  # set by `start`

    def __post_init__(self) -> None:
        self._tags = {"role": "appswitch", "appswitch": __version__, "cluster": self._label}
        self._protocol = SerfProtocol(self._name, self._tags, self._settings.keys)
        self._reached: set[Address] = set()
        self._name_by_address: dict[Address, str] = {}  # the names of the live members, by address
        self._last_error = ""  # the last join error, so that it is logged only once
        self.port = self._settings.port

    async def start(self, address: str, wildcard: str) -> None:
        """Start the gossip node. Raises OSError if the port cannot be bound."""
        self.node = Node(
            NodeSettings(
                name=self._name,
                bind=(wildcard, self.port),
                advertise=(address, self.port),
                keys=self._settings.keys,
                meta=tags.pack(self._tags),
                versions=VERSIONS,
                timings=self._timings,
            ),
            self,
            rng=random.Random(),
            counters=self._count,
        )
        await self.node.start()
        if not self._settings.keys:
            log.warning(
                "port %d is open to Serf's members, neither encrypted nor authenticated: anyone who reaches it "
                "can join",
                self.port,
            )

    async def leave(self, timeout: float) -> None:
        """Announce that this host leaves, with a Serf message and then in gossip."""
        self._perform([self._protocol.leave()])
        await self.node.leave(timeout)

    async def keep_joined(self, hosts: Callable[[], list[Address]]) -> None:
        """Keep trying to join each configured agent once, and one AppSwitch host of `hosts`. Gossip does the rest."""
        while True:
            host_addresses = hosts()
            live_addresses = {(member.address, member.port) for member in self.node.members() if member.reachable}
            wanted = [seed for seed in self._settings.seeds if seed not in self._reached | live_addresses]
            if live_addresses.isdisjoint(host_addresses):
                wanted += random.sample(host_addresses, min(_MAX_SEED_HOSTS, len(host_addresses)))
            joined = [await self._join(seed) for seed in dict.fromkeys(wanted)]
            if any(joined):
                # The seed may not know that this host left earlier, while other members still list it as left.
                others = [
                    member.name for member in self.node.members() if member.reachable and member.name != self._name
                ]
                for name in random.sample(others, min(_MAX_SYNC_MEMBERS, len(others))):
                    await self.node.sync(name)
            await asyncio.sleep(_RETRY_INTERVAL)

    async def _join(self, seed: Address) -> bool:
        reason = "no answer: check that the firewall allows TCP and UDP to that port"
        try:
            async with asyncio.timeout(_JOIN_TIMEOUT):
                if await self.node.join([seed]):
                    if self.node.has_stale_address:
                        await self.node.move(self.node.local.address)
                    self._reached.add(seed)
                    self._perform([self._protocol.join()])
                    return True
        except GossipRefused as refused:
            reason = str(refused)
        except TimeoutError:
            pass
        message = f"cannot join the Serf cluster through {seed[0]}:{seed[1]}; retrying: {reason}"
        log.log(logging.WARNING if message != self._last_error else logging.DEBUG, message)
        self._last_error = message
        return False

    # The gossip node's callbacks, documented in `gossip.node.Delegate`

    def user_message(self, payload: bytes) -> None:
        self._count("serf_messages", 1)
        self._process(partial(self._protocol.on_message, payload, asyncio.get_running_loop().time()))

    def local_state(self, join: bool) -> bytes:
        return self._protocol.state()

    def merge_state(self, state: bytes, join: bool) -> None:
        self._process(partial(self._protocol.merge, state))

    def member_changed(self, member: Member, event: MemberEvent) -> None:
        log.debug("member %s (%s) of Serf's %s", member.name, member.address, event.value)
        self._name_by_address = {
            address: name for address, name in self._name_by_address.items() if name != member.name
        }
        if member.reachable:
            self._name_by_address[member.address, member.port] = member.name
        if event is not MemberEvent.UPDATED:
            self._on_member_change(member.name)

    def _process(self, decode: Callable[[], list[Action]]) -> None:
        """Decode a Serf message with `decode`, and perform the resulting actions. A refused message is counted."""
        try:
            self._perform(decode())
        except Rejected:
            self._count("serf_refused", 1)

    def _perform(self, actions: list[Action] | list[Broadcast]) -> None:
        for action in actions:
            try:
                match action:
                    case Broadcast(payload, relay):
                        self.node.broadcast(payload, about=None if relay else self._name, relay=relay)
                    case Respond(to, payload):
                        if (name := self._name_by_address.get(to)) is not None:
                            self.node.send(name, payload)
                    case Rekey(keys):
                        log.info("Serf's members have changed their keys; there are %d", len(keys))
                        self.node.set_keys(keys)
                        self._on_keys_changed(keys)
            except ValueError:  # the payload is larger than a datagram
                self._count("serf_refused", 1)

    def _count(self, name: str, amount: int) -> None:
        counter = name if name.startswith("serf_") else _COUNTERS.get(name, "serf_refused")
        if counter:
            self._add_to_counter(counter, amount)
