"""Runs real Serf agents beside a switch."""

import base64
import socket
from typing import Any

from appswitch.cluster.gossip.envelope import Envelope
from appswitch.cluster.gossip.seal import SealingKeys
from appswitch.cluster.gossip.wire import Message, encode
from support.hosts import PATIENCE, Host
from support.program import wait_until
from unit.gossip.serf import Agent


class Serf:
    """Agents on hosts without a switch; `key` None: plain."""

    def __init__(self, key: bytes | None, agents: list[Agent]) -> None:
        self.key, self._agents = key, agents
        self._options = ["-profile=local", "-log-level=debug"]
        self.setting = "plain"
        if key is not None:
            self.setting = base64.b64encode(key).decode()
            self._options.append(f"-encrypt={self.setting}")

    def agent(self, host: Host, *options: str) -> Agent:
        """Started on this host, named after it."""
        name = f"agent-{host.number}"
        entering = tuple(host.namespace.enter())
        words = (*self._options, *options)
        found = host.namespace.call(lambda: Agent(name, host.work, *words, address=host.address, entering=entering))
        self._agents.append(found)
        return found

    def tell(self, host: Host, to: tuple[str, int], message: Message) -> None:
        """What a member on this host says to another."""
        ring = SealingKeys([self.key]) if self.key is not None else None
        datagram = Envelope("", ring, 1400).wrap(encode(message))
        with host.namespace.call(lambda: socket.socket(host.family, socket.SOCK_DGRAM)) as sock:
            sock.sendto(datagram, to)


def shown(host: Host) -> dict[str, dict[str, Any]]:
    """Rows of `appswitch members` of all that are no switch."""
    return {row["name"]: row for row in host.members() if row["kind"] == "serf"}


def await_shown(hosts: list[Host], state: str, *agents: str) -> None:
    """Each of these hosts shows each of these agents in a state."""
    for host in hosts:
        wait_until(
            lambda host=host: all(shown(host).get(name, {}).get("state") == state for name in agents),  # type: ignore[misc]
            lambda host=host: f"{agents} {state} on {host!r}: {host.members()}",  # type: ignore[misc]
            PATIENCE,
        )


def await_seen(agents: list[Agent], wanted: dict[str, str]) -> None:
    """Each of these agents sees these members so."""
    for agent in agents:
        wait_until(
            lambda agent=agent: wanted.items() <= agent.sees().items(),  # type: ignore[misc]
            lambda agent=agent: f"{wanted} in {agent.sees()}: {agent.program}",  # type: ignore[misc]
            PATIENCE,
        )
