"""The gateway's process: it opens the ports that programs publish, and advertises this gateway to the cluster.

A publication is a program's request for such a port. The process exits immediately when the supervisor closes the
control socket. On the handover signal it leaves its ports to the next one, and exits once its connections have ended.
"""

import gc
import os
import select
import signal
import socket
from collections.abc import Sequence
from contextlib import suppress
from typing import NoReturn

from appswitch.control.channel import codec, messages, ping
from appswitch.control.channel.shortage import ShortageRecovery
from appswitch.gateway import ports
from appswitch.gateway.context import Context, log
from appswitch.gateway.egress import Egress
from appswitch.gateway.egress_datagrams import EgressDatagrams
from appswitch.gateway.egress_policy import EgressPolicy
from appswitch.gateway.ingress import Ingress
from appswitch.gateway.ingress_datagrams import IngressDatagrams
from appswitch.gateway.stored_sockets import StoredSockets
from appswitch.linux.events import signalfd
from appswitch.linux.events.timers import Timer
from appswitch.linux.network import addresses
from appswitch.linux.process import priority, vitals
from appswitch.linux.sockets.tcp import reset
from appswitch.model.address import pack
from appswitch.model.cluster.gateway import Gateway
from appswitch.model.options import publication
from appswitch.model.options.publication import Publication
from appswitch.peer.header.datagram import DATA, TELL, Datagram
from appswitch.relay.other_hosts.peer_relays import PeerRelays
from appswitch.relay.recovery import kept_sockets
from appswitch.table import changes
from appswitch.table.cluster import gateways
from appswitch.table.telemetry.gateway_gauges import Gauges

#: Seconds between attempts to open a port that failed, and how many such failures are reported to the cluster.
_RETRY_INTERVAL, _MAX_REPORTED_PROBLEMS = 1.0, 256


class GatewayProcess:
    def __init__(
        self, control: socket.socket, context: Context, virtual_range: str, outside: Sequence[str], upstreams: list[str]
    ) -> None:
        self._control, self._context, self._loop = control, context, context.loop
        self._stored = StoredSockets(control)
        self._kept = kept = kept_sockets.KeptSockets(self._loop, control)
        self._relays = PeerRelays(self._loop, context.table, context.counters, kept, self._on_datagram, self._reconcile)
        self._egress_policy = EgressPolicy(context, virtual_range, outside)
        self._ingress, self._datagrams_in = Ingress(context), IngressDatagrams(context, self._relays)
        self._egress = Egress(context, self._stored, self._egress_policy, self._reconcile)
        self._datagrams_out = EgressDatagrams(context, self._relays, kept, self._egress_policy, upstreams or None)
        self._ports = ports.Ports(context, self._stored, self._ingress.admit, self._datagrams_in.serve)
        self._publications = context.table.records.watch(gateways.PUBLICATION)
        self._services = changes.Watcher(context.table.directory, changes.SERVICES)
        self._relay_changes = changes.Watcher(context.table.directory, changes.RELAYS)
        self._address_watch = addresses.watch()
        self._started = self._draining = False
        self._splice_queue: socket.socket | None = None
        self._owners = context.table.policy.owners()
        self._retry = Timer(self._loop, self._reconcile)
        self._loop.on_shortage = ShortageRecovery(self._loop.call_later, log, self._recover_from_shortage).schedule

    def run(self, handover_signal: signal.Signals) -> NoReturn:
        """Run the event loop until the process exits. `handover_signal` starts a graceful exit."""
        self._signal_fd = signalfd.block_all(handover_signal)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])
        self._loop.watch(self._signal_fd, select.EPOLLIN, self._on_handover_signal)
        self._loop.watch(self._control.fileno(), select.EPOLLIN, self._on_control)
        for fd in (self._publications.fd, self._address_watch.fileno()):
            self._loop.watch(fd, select.EPOLLIN, self._on_publications_or_addresses)
        self._loop.watch(self._services.fd, select.EPOLLIN, self._on_services)
        self._loop.watch(self._relay_changes.fd, select.EPOLLIN, self._on_relays)
        priority.reset_priority()  # outside clients control its load, so it gets no raised priority
        changes.retry_wakes_with(self._loop.call_later)
        gc.freeze()
        ingress, egress, gauges = self._context.ingress, self._context.egress, Gauges("state")
        while not (self._draining and ingress.is_idle and egress.is_idle):
            self._loop.turn()
            gauges.set(ingress.open_count, egress.open_count)
        raise SystemExit(0)

    def _on_control(self, _events: int) -> None:
        if select.select([self._signal_fd], [], [], 0)[0]:
            return  # the supervisor was replaced or has died; handle the pending signal first
        try:
            message = codec.receive(self._control)
        except EOFError:
            raise SystemExit(0) from None
        except codec.MissingDescriptors:  # only the first messages have any, so no connection is lost
            log.error("the gateway has too few file descriptors to start: raise the switch's limit of open files")
            raise SystemExit(1) from None
        match message:
            case messages.Keep(key, fds) if key.startswith(kept_sockets.PREFIX):
                self._kept.inherit(key, fds)
            case messages.Keep(key, fds):  # sockets of the previous gateway process
                self._stored.inherit(key, fds)
            case messages.SetNode(node):
                self._context.hosts.join(node)
                if self._started:
                    self._loop.call(lambda: self._relays.join(self._context.hosts.node))  # confirm even if it fails
                self._stored.send(messages.NodeApplied())
            case messages.HealthPing():
                self._stored.send(ping.answer())
                return
            case messages.StartGateway():
                self._start()
            case messages.SpliceQueue(fd):
                self._splice_queue = socket.socket(fileno=fd)
                self._loop.watch(fd, select.EPOLLIN, self._on_splice)
        self._reconcile()

    def _start(self) -> None:
        """On an ingress or egress gateway, open the ports and reopen the previous process's UDP conversations."""
        self._started = self._context.settings.wanted
        if self._started:
            if self._context.hosts.node.host:
                self._relays.join(self._context.hosts.node)
            self._reconcile()
            self._datagrams_in.resume()
            if self._context.settings.egress:
                self._datagrams_out.resume()
        self._kept.close_unclaimed()

    def _on_splice(self, _events: int) -> None:
        """Forward data between two sockets that a worker sent for a program of this host. This counts as egress."""
        assert self._splice_queue is not None
        if not vitals.can_open(2):  # the kernel would close the sockets, so they wait in the queue
            self._loop.forget(self._splice_queue.fileno())
            self._loop.on_shortage()
            return
        try:
            message = codec.receive(self._splice_queue)
        except BlockingIOError, codec.MissingDescriptors:
            return
        except EOFError:  # the rest of the switch has been killed
            self._loop.forget(self._splice_queue.fileno())
            return
        if isinstance(message, messages.Splice):
            near, far = socket.socket(fileno=message.near), socket.socket(fileno=message.far)
            if self._context.egress.make_room():
                self._context.egress.splices.join(near, far)
            else:
                reset(near)
                reset(far)

    def _recover_from_shortage(self) -> None:
        """Do what has failed for lack of descriptors. A restart would reset the open connections."""
        if self._draining:
            return
        if self._splice_queue is not None:
            self._loop.forget(self._splice_queue.fileno())
            self._loop.watch(self._splice_queue.fileno(), select.EPOLLIN, self._on_splice)
        if self._started:
            self._relays.join(self._context.hosts.node)
        self._reconcile()

    def _on_publications_or_addresses(self, _events: int) -> None:
        self._publications.clear()
        with suppress(OSError):
            while self._address_watch.recv(1 << 16):
                pass
        self._reconcile()

    def _on_services(self, _events: int) -> None:
        self._services.clear()
        self._ports.update()
        if self._context.table.policy.owners() is not self._owners:
            self._reconcile()

    def _on_relays(self, _events: int) -> None:
        self._relay_changes.clear()
        self._datagrams_out.on_relays_change()

    def _reconcile(self) -> None:
        """Make the open ports and this gateway's cluster record match the publications and the host's addresses."""
        if not self._started or self._draining:
            return
        self._retry.start(_RETRY_INTERVAL)
        settings, records, own_host = self._context.settings, self._context.table.records, self._context.hosts.node.host
        assigned = addresses.assigned()
        publishers = [(0, "*"), (os.geteuid(), "*"), *settings.publishers]  # root and our own user may always publish
        ingress_addresses = ports.select_addresses(settings.ingress, assigned)
        offer = Gateway(own_host, bool(settings.ingress), publishers, ingress_addresses)
        holders = publication.holders(offer, self._owned_publications(own_host))  # the publications that get each port
        problems = self._ports.reconcile(holders, offer.addresses)
        if settings.egress:
            self._egress_policy.own_addresses = {pack(entry.address) for entry in assigned}
            opened = [publications[0].port for name, publications in holders.items() if name not in problems]
            self._egress_policy.published = {
                (pack(address), port.outer, port.proto) for port in opened for address in offer.addresses
            }
            self._egress.reconcile()
            offer = offer._replace(connections=self._egress.endpoint, datagrams=self._relays.endpoint)
        self._stored.close_unclaimed()
        gateways.put_gateway(records, offer._replace(problems=dict(list(problems.items())[:_MAX_REPORTED_PROBLEMS])))
        if not problems:
            self._retry.cancel()

    def _owned_publications(self, own_host: str) -> list[Publication]:
        """Return the publications to serve, or none if policy does not let this host be a gateway.

        Policy may reserve names for owners. Only this host's publications are checked; the router checks the rest.
        """
        policy = self._context.table.policy
        owners = self._owners = policy.owners()
        if owners.gateway_refusal(own_host or policy.host()):
            return []

        def is_allowed(candidate: Publication) -> bool:
            if not owners or candidate.host != own_host:
                return True
            claimant = policy.claimant("", candidate.uid)._replace(name=candidate.name, address=candidate.vip)
            return not owners.refusal(claimant)

        return list(filter(is_allowed, gateways.publications(self._context.table.records, own_host)))

    def _on_datagram(self, datagram: Datagram, address: tuple[str, int]) -> None:
        """Dispatch a datagram from a relay: replies belong to ingress, and a program's own datagrams to egress."""
        if datagram.kind == TELL:
            self._datagrams_out.queries.on_answer(datagram)
        elif datagram.kind != DATA:
            self._datagrams_in.on_reply(datagram)
        elif self._context.settings.egress:
            self._datagrams_out.on_datagram(datagram, address)

    def _on_handover_signal(self, _events: int) -> None:
        """Stop taking new work, and leave the ports to the next gateway process. Open connections continue."""
        self._draining = True
        for fd in (self._signal_fd, self._control.fileno(), self._publications.fd, self._address_watch.fileno()):
            self._loop.forget(fd)
        if self._splice_queue is not None:
            self._loop.forget(self._splice_queue.fileno())
        self._loop.forget(self._services.fd)
        self._services.close()
        self._datagrams_in.hand_over()
        self._datagrams_out.hand_over()
        self._ports.hand_over()
        self._egress.hand_over()
        self._relays.close()
