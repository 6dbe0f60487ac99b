"""The supervisor's part in a cluster: whether this switch is a member, its router, and what others are told of it."""

from __future__ import annotations

import itertools
import logging
import os
from collections import Counter
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import replace
from functools import partial
from ipaddress import IPv4Network
from typing import Any

from appswitch.channel import messages
from appswitch.channel.codec import Message
from appswitch.cluster import keys
from appswitch.cluster.key_usage import used_fraction
from appswitch.cluster.ring import KeyRefused, Ring, parse
from appswitch.control import wire
from appswitch.control.errors import SwitchError
from appswitch.control.requests import GetToken, JoinCluster, LeaveCluster, ManageKeys, ManageTrust
from appswitch.linux.timers import Timer
from appswitch.model import draining, states
from appswitch.model.node import LocalNode
from appswitch.switch import address_range, membership, trust_file
from appswitch.switch.membership import Membership
from appswitch.switch.settings.spec import ClusterSpec
from appswitch.switch.supervisor.child import Child
from appswitch.switch.supervisor.context import Context
from appswitch.switch.supervisor.control import Client
from appswitch.switch.supervisor.membership_file import MembershipFile
from appswitch.table import drained_hosts
from appswitch.table.store import Table

log = logging.getLogger("appswitch.supervisor")

#: Seconds for a router to say whether it has joined, and to leave.
_PATIENCE = 20.0
_NOT_IN_A_CLUSTER = (
    "this switch is not in a cluster: create one with `appswitch up --node-interface eth0`, or with the address "
    "at which other hosts reach this one"
)


class Cluster:
    """The router runs while this switch is a member. `memory`: the file that keeps the membership over its end."""

    def __init__(self, context: Context, memory: str) -> None:
        self._run_dir, self._file = context.run_dir, MembershipFile(memory, Timer(context.loop, self._retry_save))
        self._keeper, self._children, self._control = context.keeper, context.children, context.control
        self.router, self._workers, self._relay = context.roles.router, context.roles.workers, context.roles.relay
        self._gateway, self._compiler = context.roles.gateway, context.roles.compiler
        #: How many words about this host each worker, and the relay, has not answered yet.
        self._unanswered: Counter[Child] = Counter()
        self.membership: Membership | None = None
        self._node = LocalNode()
        self._must_join = False
        #: The pending join succeeds even if no member answers; it fails if it cannot be saved.
        self._rejoining = self._must_save = False
        #: The members that were last known to be alive.
        self._join_seeds: list[membership.Address] = []
        self._leaving = False
        #: A join or a leave is in progress.
        self.pending = False
        self._timeout = Timer(context.loop, self._on_timeout)
        self._waiting: list[Client] = []
        self._asked: dict[int, Client] = {}  # about keys, by number
        self._number = itertools.count()
        #: Called with the label of a cluster that this host begins.
        self.founded: Callable[[str], None] = lambda label: None
        #: Why it could not join.
        self.failure: str | None = None

    @property
    def on(self) -> bool:
        return self.membership is not None

    @property
    def _network(self) -> IPv4Network:
        """Where this switch's names get their addresses from."""
        return IPv4Network(self._keeper.kept["settings"].document["network"])

    # turning it on and off -------------------------------------------------------------------------------

    def begin(self, settings: Membership, *, must_join: bool, rejoining: bool = False) -> None:
        """Become a member: start the router. `must_join`: a seed must take us, or with `rejoining` none refuse us."""
        if settings.drained:
            with closing(Table(self._run_dir.table)) as table:
                table.marks.put([states.HOST], states.DRAIN, draining.DrainRequest(draining.DRAIN).mark(0))
                drained_hosts.announce(table)
        settings = self._with_host_state(settings)
        self._file.load()
        self._rejoining, self._must_save = rejoining, not self._file.restores(settings)
        self.membership, self._must_join, self.failure, self._leaving = settings, must_join, None, False
        self._join_seeds = list(settings.seeds)
        if not settings.seeds:
            self.founded(settings.label)
        self._await_router(_PATIENCE)
        self._children.start(self.router)

    def resume(self) -> None:
        """Be the member that a supervisor before this one was, if it was."""
        item = self._keeper.kept.get("cluster")
        if item is not None:
            self.membership = self._with_host_state(Membership.of(item.document["membership"]))
            self._node = LocalNode.from_document(item.document["node"])
            with suppress(OSError), closing(Table(self._run_dir.table)) as table:
                drained_hosts.announce(table)  # an earlier version may have drained this host
            self._join_seeds = list(self.membership.seeds)
            self._file.load()
            if not self._file.restores(self.membership):
                self._remember()
            self._tell_workers()
            self._children.start(self.router)

    def save_host_state(self) -> None:
        """Save the host's drain and options with its membership, if it has one. Raises SwitchError if that fails."""
        if self.membership is None or self._leaving:
            return
        before, self.membership = self.membership, self._with_host_state(self.membership)
        if self._must_save or (before == self.membership and self._file.restores(before)):
            return
        self._remember()
        if not self._file.restores(self.membership):
            raise SwitchError(f"this is in effect now, but a restart would undo it; {self._file.error}")

    def _with_host_state(self, member: Membership) -> Membership:
        with closing(Table(self._run_dir.table)) as table:
            drained = states.DRAIN in table.marks.of(states.HOST)
        options = self._keeper.kept["settings"].document.get("options", {})
        return replace(member, drained=drained, options=membership.saved_options(options))

    def problems(self) -> tuple[str, ...]:
        """For `status`."""
        return (f"a restart would lose recent changes; {self._file.error}",) if self._file.error else ()

    def join(self, client: Client, request: JoinCluster) -> None:
        self._check_ready(client)
        self._join(ClusterSpec.from_request(request.cluster), rejoin=request.rejoin)
        self._waiting.append(self._hold(client))
        if not self.pending:
            self._settle(None)

    def leave(self, client: Client, request: LeaveCluster) -> None:
        self._check_ready(client)
        self._leave(force=request.force)
        self._waiting.append(self._hold(client))

    def send_token(self, client: Client, _: GetToken) -> None:
        self._check_owner(client)
        if self.membership is not None and self.membership.secure:
            self.manage_trust(client, ManageTrust(action="token"))
        else:
            self._control.reply(client, {"ok": True, "result": self._token()})
            self._control.drop(client)

    def manage_trust(self, client: Client, request: ManageTrust) -> None:
        """Forward the request to the router, whose reply goes to the client."""
        self._check_ready(client)
        self._require_router()
        self._asked[number := next(self._number)] = self._hold(client)
        self._children.tell(self.router, 0, messages.TrustRequest(number, request.message()))

    def _check_owner(self, client: Client) -> None:
        if client.uid not in (0, os.geteuid()):
            raise SwitchError(
                f"the switch in {self._run_dir} is user {os.geteuid()}'s: only that user and root may do this"
            )

    def _check_ready(self, client: Client) -> None:
        self._check_owner(client)
        if self.pending or self._leaving:
            raise SwitchError("the switch is joining or leaving a cluster: try again in a moment")

    def _hold(self, client: Client) -> Client:
        """Exempt the client from the control socket's timeout until the router has answered."""
        self._control.release(client)
        client.busy = True
        return client

    def _join(self, spec: ClusterSpec, *, rejoin: bool) -> None:
        if self.membership is None:
            remembered = membership.load(self._file.path)
            name = partial(membership.default_name, self._run_dir)
            settings = membership.resolve(spec, remembered, name, self._network)
            self.begin(settings, must_join=spec.token is not None)
            return
        settings = membership.resolve(spec, self.membership, lambda: "")
        if settings.label != self.membership.label:
            raise SwitchError("this switch is in another cluster: run `appswitch leave` first")
        if settings.enrollment:
            raise SwitchError("this switch is a member without a certificate: run `appswitch leave`, then join again")
        if settings.ring != self.membership.ring:
            raise SwitchError(
                "this switch does not have the token's key: if the cluster's key was rotated, run `appswitch "
                "leave`, then join again"
            )
        if replace(settings, seeds=()) != replace(self.membership, seeds=()):
            flags = settings.differing_flags(self.membership)
            raise SwitchError(
                f"this switch is a member with other settings ({', '.join(flags)}): to change them, run "
                "`appswitch down`, then `appswitch up` with the new ones"
            )
        if spec.token is not None:
            self.failure = None
            self._await_router(_PATIENCE)
            self._children.tell(self.router, 0, messages.Join(list(settings.seeds), rejoin))

    def _leave(self, *, force: bool) -> None:
        if not force:
            trust_file.check_removable(self._file.path)
        if self.membership is None:
            if membership.remove(self._file.path) | trust_file.remove(self._file.path):
                raise SwitchError("this switch is not in a cluster; its saved membership was removed")
            raise SwitchError("this switch is not in a cluster")
        membership.remove(self._file.path)
        self._begin_leaving(None)

    def _begin_leaving(self, failure: str | None) -> None:
        """`failure` is reported once the host is out."""
        self._file.cancel_retry()
        self.failure = failure
        self._leaving = True
        self._await_router(_PATIENCE if self.router.alive else 0.0)
        self.stop()

    def stop(self) -> None:
        """Have the router leave the cluster, and end."""
        self._children.dismiss(self.router)

    def _token(self) -> str:
        if self.membership is None:
            raise SwitchError(_NOT_IN_A_CLUSTER)
        if not self._node.address:
            raise SwitchError("this host currently has no address at which others can reach it: check its network")
        return self.membership.token((self._node.address, self.membership.gossip_port), self._join_seeds)

    def _require_router(self) -> None:
        if self.membership is None or not self._node.host:
            raise SwitchError(_NOT_IN_A_CLUSTER)
        if not self.router.alive:
            raise SwitchError("the router is restarting: try again in a moment")

    def manage_keys(self, client: Client, request: ManageKeys) -> None:
        """Forward the request to the router, whose reply goes to the client."""
        self._check_ready(client)
        self._require_router()
        action, key = request.action, request.key
        if action == "add":
            try:
                key = (parse(key) if key is not None else keys.new_secret()).hex()
            except KeyRefused as error:
                raise SwitchError(str(error)) from None
        if action != "list":
            self._remember()
            if self._file.error:
                raise SwitchError(f"the keys are unchanged; {self._file.error}")
        self._asked[number := next(self._number)] = self._hold(client)
        self._children.tell(self.router, 0, messages.KeyRequest(number, action, key or "", request.force))

    # the router ------------------------------------------------------------------------------------------

    def introduce(self) -> None:
        """A router has been started: tell it what it is for."""
        assert self.membership is not None
        must_join = self._must_join and self.pending
        start = messages.StartRouter(
            self.membership.document(), must_join, self.pending, self._rejoining, self._file.path
        )
        self._children.tell(self.router, 0, start)

    def heard(self, message: Message) -> None:
        """The router has said something."""
        member = self.membership
        match message:
            case messages.Joined() if self.pending and not self._leaving:
                self._complete_join()
            case messages.JoinFailed(reason):
                log.error("the cluster: %s", reason)
                if self.pending:
                    self._fail(reason)
            case messages.Secured() if member and not self._leaving:
                self._update(replace(member, secure=True, enrollment=""))
            case messages.RestartRouter():
                self.router.renewed = True
                self.router.orphan()
            case messages.AddressChanged(address, bind) if member and not self._leaving:
                self._place(address, bind)
                self._confirm()
            case messages.RingChanged(ring) if member and not self._leaving:
                self._update(replace(member, ring=Ring.of(ring)))
                if self._node.host:
                    self._place(self._node.address, self._node.bind)
                self._confirm()
            case messages.SerfKeysChanged(changed) if member and member.serf is not None:
                self._update(replace(member, serf=replace(member.serf, keys=changed)))
            case messages.WearChanged(wear) if member and not self._leaving:
                self._update(replace(member, wear=wear))
            case messages.KeyReply(number, reply):
                self._answer(number, reply)
            case messages.MembersChanged(addresses, peers) if member and not self._leaving:
                self._join_seeds = addresses or self._join_seeds
                self._update(replace(member.with_seeds(addresses), peers=tuple(peers)))

    def _update(self, member: Membership) -> None:
        self.membership = member
        if not self.pending:
            self._remember()

    def _complete_join(self) -> None:
        self._remember()
        if self._file.error and self._must_save:
            self._begin_leaving(f"this host has not joined, because a restart would undo it; {self._file.error}")
        else:
            self._confirm()
            self._settle(None)

    def _place(self, address: str, bind: str) -> None:
        """This host is there, and has these keys."""
        assert self.membership is not None
        settings = self.membership
        header_keys = tuple(keys.derive(secret, keys.HEADER) for secret in settings.ring.secrets)
        node = LocalNode(settings.name, address, bind, settings.port_range, header_keys)
        if node != self._node:
            self._node = node
            if not self.pending:
                self._put()
            self._tell_workers()

    def _tell_workers(self) -> None:
        for child in (*self._workers, self._relay, self._gateway, self._compiler):
            self._tell_worker(child)

    def _tell_worker(self, child: Child) -> None:
        if child.control is not None:
            self._unanswered[child] += 1
            self._children.tell(child, 0, messages.SetNode(self._node))

    @property
    def node(self) -> LocalNode:
        return self._node

    def greet_worker(self, child: Child) -> None:
        """A worker, or the relay, has been started: tell it what this host is."""
        if self._node.host:
            self._tell_worker(child)

    def worker_heard(self, child: Child) -> None:
        """A worker, or the relay, goes by what it was told."""
        self._unanswered[child] = max(0, self._unanswered[child] - 1)
        self._confirm()

    def worker_ended(self, child: Child) -> None:
        """It hears nothing any more; its successor is told at its start."""
        del self._unanswered[child]
        self._confirm()

    def _confirm(self) -> None:
        """Tell the router once the cluster's keys are saved, and in use all over this host."""
        if self.membership and self._file.has_keys_of(self.membership) and not any(self._unanswered.values()):
            self._children.tell(self.router, 0, messages.RingApplied(self.membership.ring.document()))

    def _answer(self, number: int, reply: wire.Message) -> None:
        client = self._asked.pop(number)
        self._control.reply(client, reply)
        client.sock.close()

    def ended(self) -> bool:
        """The router has ended; whether it is to be started again."""
        for number in list(self._asked):
            self._answer(number, {"ok": False, "error": "the router exited: see the switch's log, and try again"})
        if self._leaving:
            self._left()
        elif self.pending and self._must_join:
            self._fail("the router exited: see the switch's log")
        if not self.on:
            self.remove_tunnel()
        return self.on

    def remove_tunnel(self) -> None:
        """Call it when the router has ended for good."""
        trust_file.remove_tunnel(self._file.path)

    def _retry_save(self) -> None:
        self._remember()
        self._confirm()

    def _await_router(self, seconds: float) -> None:
        self.pending = True
        self._timeout.start(seconds)

    def _on_timeout(self) -> None:
        self._timeout.start(_PATIENCE)  # until `_settle`
        if not self._leaving:
            self._fail("the router does not answer: see the switch's log")
        elif self.router.alive:
            self.router.kill()
        else:
            self._left()

    def _fail(self, reason: str) -> None:
        first = not self._node.host  # else it was a member already
        if first:
            self.membership = None
            self._file.cancel_retry()
            self.stop()
        elif not self._leaving:
            self._remember()  # what has changed while the join was pending
            self._confirm()
        self._settle(reason)

    def _left(self) -> None:
        self.membership, self._leaving = None, False
        self._keeper.drop("cluster")
        table = Table(self._run_dir.table)
        try:
            table.forget_cluster()
        finally:
            table.close()
        self._node = LocalNode()
        self._tell_workers()
        try:
            trust_file.remove(self._file.path)
        except SwitchError as error:
            self.failure = self.failure or f"this switch has left its cluster, but {error}"
        log.info("this switch has left its cluster")
        self._settle(self.failure)

    def _put(self) -> None:
        assert self.membership is not None
        document = {"membership": self.membership.document(), "node": self._node.document()}
        self._keeper.put("cluster", document)

    def _remember(self) -> None:
        assert self.membership is not None
        self._put()
        self._file.save(self.membership)

    def _settle(self, failure: str | None) -> None:
        """What was waited for has happened, or failed."""
        self.failure, self.pending, self._must_save = failure, False, False
        self._timeout.cancel()
        waiting, self._waiting = self._waiting, []
        for client in waiting:
            if failure is not None:
                self._control.reply(client, {"ok": False, "error": failure})
            else:
                self._control.reply(client, {"ok": True, "result": self._joined()})
            client.sock.close()

    def _joined(self) -> dict[str, Any] | None:
        """As `summary`, with a `remark` if there is something to be said; None when it has left."""
        found = self.summary()
        if found is not None and (remark := address_range.mismatch_warning(self._network, found["label"])):
            found["remark"] = remark
        return found

    def summary(self) -> dict[str, Any] | None:
        """For `status`; None outside a cluster."""
        if self.membership is None:
            return None
        serf, key = self.membership.serf, self.membership.ring.primary
        return {
            "label": self.membership.label,
            "name": self.membership.name,
            "address": self._node.address,
            "secure": self.membership.secure,
            "key": {"name": key, "worn": used_fraction(self.membership.wear.get(key, 0))},
            "serf": serf and {"port": serf.port, "encrypted": bool(serf.keys)},
        }

    def abandon(self) -> None:
        """In a forked process: let go of every descriptor without closing it."""
        for client in [*self._waiting, *self._asked.values()]:
            client.sock.detach()
