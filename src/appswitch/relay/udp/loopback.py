"""Lets programs that share a virtual IP, on any hosts, reach each other's UDP ports over loopback and at that IP.

Each program has its own network namespace, in which such datagrams would stay. Once a second program has the virtual
IP, those that find no socket there are diverted to the relay (`linux.firewall.udp_diversion`). That lasts until the
program ends, so the others can restart without a gap. A program that has always been alone has no rules.

A kernel without the necessary parts of nftables gets routing rules instead (`linux.network.rules`). Those cannot carry
::1, and also divert what a program sends to its own sockets, which the relay then delivers back.
"""

import logging
from collections.abc import Mapping, Sequence
from contextlib import suppress

from appswitch.launch.namespace_setup import DEVICE
from appswitch.linux.events.timers import Timers
from appswitch.linux.network.rules import RoutingRule, Rules
from appswitch.linux.sockets.sockopt import DNS_PORT
from appswitch.model.address import LOOPBACK4, LOOPBACK6, pack
from appswitch.relay.packets.packets import packed
from appswitch.relay.program import RelayProgram, Socket
from appswitch.table.outside.dns_servers import STUB_RESOLVER
from appswitch.table.store import Table

#: The ports that routing rules divert: all that a rule can name, except that of DNS on loopback.
_ROUTED_PORTS = ((1, 65534),)
_ROUTED_LOOPBACK_PORTS = ((1, DNS_PORT - 1), (DNS_PORT + 1, 65534))
#: Seconds after which the kernel has finished with a change of rules.
_CLOSE_DELAY = 0.25

log = logging.getLogger("appswitch.relay")


class Loopback:
    """Installs the diversions. `by_vip` has this host's attached programs, and its owner keeps it up to date."""

    def __init__(self, timers: Timers, table: Table, by_vip: Mapping[bytes, Sequence[RelayProgram]]) -> None:
        self._timers = timers
        self._table = table
        self._by_vip = by_vip
        self._diverted: dict[RelayProgram, frozenset[bytes]] = {}
        self._has_warned = False

    def attach(self, program: RelayProgram) -> None:
        assert program.identity is not None
        self._update(program.identity.vip)

    def detach(self, program: RelayProgram) -> None:
        self._diverted.pop(program, None)

    def on_claims_change(self) -> None:
        """Notice the virtual IPs that programs of other hosts now have too."""
        for vip in self._by_vip:
            self._update(vip)

    def _update(self, vip: bytes) -> None:
        programs = self._by_vip[vip]
        remaining = [program for program in programs if program not in self._diverted]
        if remaining and (len(programs) > 1 or any(claim.host for claim in self._table.claims(vip))):
            for program in remaining:
                self.divert(program)

    def divert(self, program: RelayProgram, *more: bytes) -> None:
        """Divert the addresses that the program shares with others, and `more` packed ones, unless that is done."""
        current = self._diverted.get(program, frozenset())
        # The rule for 127.0.0.1 covers all of 127/8.
        further = (packed(LOOPBACK4) if len(address) == 4 and address[0] == 127 else address for address in more)
        wanted = current.union(_shared_addresses(program), further)
        self._diverted[program] = wanted
        if wanted != current:
            self._install(program, wanted)

    def on_ports(self, program: RelayProgram, served: Sequence[Socket]) -> None:
        """Leave port 53 of its localhost to a program that has bound that port, until the program ends.

        The relay's sockets there cannot be closed, because other processes have copies. Each is connected to itself
        instead, and then receives nothing.
        """
        if program.serves_dns or program.container is not None or all(sock.port != DNS_PORT for sock in served):
            return
        program.serves_dns = True
        for sock in program.dns_sockets:
            with suppress(OSError):  # the program has taken its loopback device down
                if pack((address := sock.getsockname())[0]) != STUB_RESOLVER:
                    sock.connect(address)
        if diverted := self._diverted.get(program):  # its replies from that port must now leave too
            self._install(program, diverted)

    def _install(self, program: RelayProgram, wanted: frozenset[bytes]) -> None:
        if program.rule_socket is None or program.diversion is None:
            return
        rules = Rules(program.rule_socket, used=True)  # this deletes the routing rules of an earlier relay
        try:
            program.diversion.install(DEVICE, wanted, dns=program.engine_first or program.serves_dns)
        except OSError as error:
            self._warn_of_routing_rules(error)
            self._set_routing_rules(program, rules, wanted - {LOOPBACK6})
        self._timers.call_later(_CLOSE_DELAY, program.diversion.close_netlink)

    def _warn_of_routing_rules(self, error: OSError) -> None:
        if not self._has_warned:
            self._has_warned = True
            log.warning(
                "UDP within a name is slower, and works at no loopback address but 127.0.0.1, because nftables rules "
                "cannot be set (%s): load the modules nft_socket, nft_dup_ipv4 and nft_dup_ipv6, and run "
                "`appswitch up --upgrade`",
                error.strerror,
            )

    def _set_routing_rules(self, program: RelayProgram, rules: Rules, addresses: frozenset[bytes]) -> None:
        wanted = (
            RoutingRule(address, *ports)
            for address in addresses
            for ports in (_ROUTED_LOOPBACK_PORTS if address == packed(LOOPBACK4) else _ROUTED_PORTS)
        )
        try:
            rules.set(frozenset(wanted))
        except OSError as error:
            rules.clear()
            log.warning("UDP over loopback of %s does not reach others (%s): restart it", program.name, error)


def _shared_addresses(program: RelayProgram) -> list[bytes]:
    """Return the program's packed addresses at which it may reach programs outside its container."""
    assert program.identity is not None
    addresses = LOOPBACK4, LOOPBACK6, program.identity.vip
    return [packed(address) for address in addresses if not program.keeps_private(address)]
