"""The gateway's process: it opens the ports that programs publish, and tells the cluster what it offers.

At the end of the control socket it exits.
At a signal it leaves its ports to the next gateway, and exits when its connections have ended.
"""

from __future__ import annotations

import gc
import os
import select
import signal
import socket
from contextlib import suppress
from typing import NoReturn

from appswitch.channel import codec, messages
from appswitch.gateway import ports
from appswitch.gateway.context import Context
from appswitch.gateway.destinations import Destinations
from appswitch.gateway.egress import Egress
from appswitch.gateway.egress_datagrams import EgressDatagrams
from appswitch.gateway.ingress import Ingress
from appswitch.gateway.ingress_datagrams import IngressDatagrams
from appswitch.gateway.stored_sockets import Kept
from appswitch.header.datagram import DATA, Datagram
from appswitch.linux import addresses, priority, signalfd
from appswitch.linux.timers import Timer
from appswitch.model import publication
from appswitch.model.address import pack
from appswitch.model.gateway import Gateway
from appswitch.model.publication import Publication
from appswitch.peer.tcp import reset
from appswitch.relay.host_socket import PeerRelays
from appswitch.table import changes, gateways
from appswitch.table.gateway_gauges import Gauges
from appswitch.table.policy import CUT

#: Seconds until a port that could not be had is tried again; and of how many such the cluster is told.
_AGAIN, _TOLD = 1.0, 256


class Process:
    def __init__(self, control: socket.socket, context: Context, virtual_range: str, upstreams: list[str]) -> None:
        self._control, self._context, self._loop = control, context, context.loop
        self._kept = Kept(control)
        self._relays = PeerRelays(self._loop, context.table, context.counters, self._datagram)
        self._relays.renewed = self._follow
        self._destinations = Destinations(context, virtual_range)
        self._ingress, self._datagrams_in = Ingress(context), IngressDatagrams(context, self._relays)
        self._egress = Egress(context, self._kept, self._destinations, self._follow)
        self._datagrams_out = EgressDatagrams(context, self._relays, self._destinations, upstreams or None)
        self._ports = ports.Ports(context, self._kept, self._ingress.admit, self._datagrams_in.serve)
        self._publications = context.table.records.watch(gateways.PUBLICATION)
        self._services = changes.Watcher(context.table.directory, changes.SERVICES)
        self._cuts = context.table.records.watch(CUT)
        self._addresses = addresses.watch()
        self._begun = self._leaving = False
        self._queue: socket.socket | None = None
        self._owners = context.table.policy.owners()
        self._retry = Timer(self._loop, self._follow)

    def run(self, leave: signal.Signals) -> NoReturn:
        self._signal = signalfd.block_all(leave)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])
        self._loop.watch(self._signal, select.EPOLLIN, self._leave)
        self._loop.watch(self._control.fileno(), select.EPOLLIN, self._on_control)
        for fd in (self._publications.fd, self._addresses.fileno()):
            self._loop.watch(fd, select.EPOLLIN, self._on_change)
        self._loop.watch(self._services.fd, select.EPOLLIN, self._on_services)
        self._loop.watch(self._cuts.fd, select.EPOLLIN, self._on_cut)
        priority.be_ordinary()  # strangers decide how much it works
        gc.freeze()
        ingress, egress, gauges = self._context.ingress, self._context.egress, Gauges("state")
        while not (self._leaving and ingress.is_idle and egress.is_idle):
            self._loop.turn()
            gauges.set(ingress.open, egress.open)
        raise SystemExit(0)

    def _on_control(self, _events: int) -> None:
        if select.select([self._signal], [], [], 0)[0]:
            return  # the supervisor has made way, or died: the signal comes first
        try:
            message = codec.receive(self._control)
        except EOFError:
            raise SystemExit(0) from None
        match message:
            case messages.Keep(key, fds):
                self._kept.inherited[key] = fds
            case messages.SetNode(node):
                self._context.hosts.join(node)
                if self._context.settings.wanted:
                    self._relays.join(self._context.hosts.node)
                self._kept.tell(messages.NodeApplied())
            case messages.StartGateway():
                self._begun = self._context.settings.wanted
            case messages.SpliceQueue(fd):
                self._queue = socket.socket(fileno=fd)
                self._loop.watch(fd, select.EPOLLIN, self._on_splice)
        self._follow()

    def _on_splice(self, _events: int) -> None:
        """A connection of this host's program, from a worker. It counts as egress."""
        assert self._queue is not None
        try:
            message = codec.receive(self._queue)
        except BlockingIOError:
            return
        except EOFError:  # the rest of the switch has been killed
            self._loop.forget(self._queue.fileno())
            return
        if isinstance(message, messages.Splice):
            near, far = socket.socket(fileno=message.near), socket.socket(fileno=message.far)
            if self._context.egress.has_room():
                self._context.egress.splices.join(near, far)
            else:
                reset(near)
                reset(far)

    def _on_change(self, _events: int) -> None:
        self._publications.clear()
        with suppress(OSError):
            while self._addresses.recv(1 << 16):
                pass
        self._follow()

    def _on_services(self, _events: int) -> None:
        self._services.clear()
        self._ports.update()
        if self._context.table.policy.owners() is not self._owners:
            self._follow()

    def _on_cut(self, _events: int) -> None:
        self._cuts.clear()
        self._context.ingress.splices.cut()
        self._datagrams_in.cut()

    def _follow(self) -> None:
        """Make ports and this gateway's record agree with the publications and the host's addresses."""
        if not self._begun or self._leaving:
            return
        self._retry.start(_AGAIN)
        settings, records, own = self._context.settings, self._context.table.records, self._context.hosts.node.host
        there = addresses.assigned()
        publishers = [(0, "*"), (os.geteuid(), "*"), *settings.publishers]
        offer = Gateway(own, bool(settings.ingress), publishers, ports.chosen(settings.ingress, there))
        held = publication.holders(offer, self._owned_publications(own))
        problems = self._ports.follow(held, offer.addresses)
        if settings.egress:
            self._destinations.own = {pack(each.address) for each in there}
            opened = [same[0].port for name, same in held.items() if name not in problems]
            self._destinations.published = {(pack(at), p.outer, p.proto) for p in opened for at in offer.addresses}
            self._egress.follow()
            offer = offer._replace(connections=self._egress.place, datagrams=self._relays.place)
        self._kept.close_inherited()
        gateways.put_gateway(records, offer._replace(problems=dict(list(problems.items())[:_TOLD])))
        if not problems:
            self._retry.cancel()

    def _owned_publications(self, own: str) -> list[Publication]:
        """Empty if this host may not be a gateway. The router has checked those of other hosts."""
        policy = self._context.table.policy
        owners = self._owners = policy.owners()
        if owners.gateway_refusal(own or policy.host()):
            return []
        return [
            each
            for each in gateways.publications(self._context.table.records, own)
            if not (owners and each.host == own)
            or not owners.refusal(policy.claimant("", each.uid)._replace(name=each.name, address=each.vip))
        ]

    def _datagram(self, found: Datagram, address: tuple[str, int]) -> None:
        if found.kind != DATA:
            self._datagrams_in.answered(found)
        elif self._context.settings.egress:
            self._datagrams_out.arrived(found, address)

    def _leave(self, _events: int) -> None:
        self._leaving = True
        for fd in (self._signal, self._control.fileno(), self._publications.fd, self._addresses.fileno()):
            self._loop.forget(fd)
        if self._queue is not None:
            self._loop.forget(self._queue.fileno())
        self._loop.forget(self._services.fd)
        self._services.close()
        self._ports.leave()
        self._egress.leave()
        self._relays.close()
