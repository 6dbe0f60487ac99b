"""The supervisor's side of clustering: joins and leaves, saves the membership, and runs the router process.

The *router* speaks to the other hosts, and reports this host's address and keys (the *node*), which are passed on to
the other children. A *seed* is the address of a member to join through. The *ring* is the cluster's set of keys, and a
key's *wear* is how often it has been used. A *drained* host gets no new connections.
"""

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

from appswitch.cluster import keys
from appswitch.cluster.key_usage import used_fraction
from appswitch.cluster.ring import KeyRefused, Ring, parse
from appswitch.cluster.router import membership
from appswitch.cluster.router.membership import Membership
from appswitch.control import wire
from appswitch.control.channel import messages
from appswitch.control.channel.codec import Message
from appswitch.control.errors import SwitchError
from appswitch.control.requests import GetToken, JoinCluster, LeaveCluster, ManageKeys, ManageTrust, ReleaseReservations
from appswitch.linux.events.timers import Timer
from appswitch.model.cluster.failover import grace_seconds
from appswitch.model.cluster.node import LocalNode
from appswitch.model.marks import DRAIN, HOST
from appswitch.model.serving import draining
from appswitch.switch import address_range
from appswitch.switch.certificate_hooks import CertificateHooks
from appswitch.switch.settings.cluster import default_host_name, differing_flags, resolve_membership
from appswitch.switch.settings.spec import ClusterSpec
from appswitch.switch.supervisor.children.child import Child
from appswitch.switch.supervisor.cluster_states import JoinMode, MembershipPhase, RouterState
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.switch.supervisor.control import ControlClient
from appswitch.switch.supervisor.membership_file import MembershipFile
from appswitch.table.cluster.records import SAVE_ERROR
from appswitch.table.cluster.trust import CLONED, DEPARTURE, REQUESTED, RETURNED
from appswitch.table.store import Table

log = logging.getLogger("appswitch.supervisor")

#: Seconds for the router to join or to leave.
_ROUTER_TIMEOUT = 20.0
#: The limits on the names in one release, which must fit into one message to the router.
_MAX_TARGETS = 128
_MAX_TARGET_LENGTH = 255
_NOT_IN_A_CLUSTER = (
    "this switch is not in a cluster: create one with `appswitch up --node-interface eth0`, or with the address "
    "at which other hosts reach this one"
)
_CERTIFICATE_KEPT = (
    "Its disk is a clone, or has one, so the certificate stays valid for the other machine. If none is left, run "
    "`appswitch members remove NAME` on an admin host."
)


class Cluster:
    """Runs the router while this switch is a member. The keeper, a process, holds the state for the next supervisor."""

    def __init__(
        self,
        context: SupervisorContext,
        membership_path: str,
        failover_grace: str,
        certificate_hooks: type[CertificateHooks],
    ) -> None:
        self._run_dir = context.run_dir
        self._roles = context.roles
        self._router = context.roles.router
        self._keeper = context.keeper
        self._children = context.children
        self._control = context.control
        self.membership_path = membership_path
        self._certificate = certificate_hooks(membership_path)
        self._failover_grace = grace_seconds(failover_grace)
        self._file = MembershipFile(membership_path, Timer(context.loop, self._save_and_confirm_keys))
        #: For each child, the number of `SetNode` messages that it has not acknowledged.
        self._unacknowledged: Counter[Child] = Counter()
        self.membership: Membership | None = None
        self.node = LocalNode()
        self.phase = MembershipPhase.IDLE
        self._join_mode = JoinMode.BACKGROUND
        #: The members that were last known to be alive.
        self._join_seeds: list[membership.Address] = []
        #: What is left to do after the pending `leave`, unless the router notifies the others. None for an undone join.
        self._leave_advice: str | None = None
        self._timeout = Timer(context.loop, self._on_timeout)
        self._waiting: list[ControlClient] = []
        self._forwarded: dict[int, ControlClient] = {}  # clients that wait for the router's reply, by request number
        self._number = itertools.count()
        #: Called with the label of a cluster that this host creates.
        self.on_founded: Callable[[str], None] = lambda label: None
        #: The reason why the last join failed.
        self.failure: str | None = None
        self.router_state = RouterState.STOPPED
        #: The reason why the last router could not start.
        self.router_error = ""
        #: Why other hosts cannot connect to this one, according to the current router.
        self._reachability_problem = ""

    @property
    def is_member(self) -> bool:
        return self.membership is not None

    @property
    def _network(self) -> IPv4Network:
        """The range of this switch's virtual IPs."""
        return IPv4Network(self._keeper.stored["settings"].document["network"])

    # Joining and leaving

    def begin(self, settings: Membership, *, must_join: bool, rejoining: bool = False) -> None:
        """Start the router. With `must_join`, a seed must accept this host; if also `rejoining`, none may refuse it."""
        if settings.drained:
            with closing(Table(self._run_dir.table)) as table:
                table.marks.put([HOST], DRAIN, draining.DrainRequest(draining.DRAIN).mark(now=0))
                table.announce_drain()
        settings = self._with_host_state(settings)
        self._file.load()
        is_saved = self._file.is_up_to_date(settings)
        self.membership = settings
        if must_join:
            self._join_mode = JoinMode.REJOIN if rejoining else JoinMode.JOIN
        else:
            self._join_mode = JoinMode.BACKGROUND
        self.router_error = ""
        self.failure = None
        self._join_seeds = list(settings.seeds)
        if not settings.seeds:
            self.on_founded(settings.label)
        self._await_router(MembershipPhase.JOINING if is_saved else MembershipPhase.JOINING_UNSAVED)
        self._children.start(self._router)

    def resume(self) -> None:
        if (item := self._keeper.stored.get("cluster")) is not None:
            self.membership = self._with_host_state(Membership.of(item.document["membership"]))
            self.node = LocalNode.from_document(item.document["node"])
            self._join_seeds = list(self.membership.seeds)
            self._file.load()
            if not self._file.is_up_to_date(self.membership):
                self._save()
            self._broadcast_node()
            self._children.start(self._router)

    def save_host_state(self) -> None:
        """Save the host's drain and options with its membership, if it has one. Raises SwitchError if that fails."""
        if self.membership is None or self.phase.is_leaving:
            return
        before = self.membership
        self.membership = self._with_host_state(self.membership)
        if self.phase is MembershipPhase.JOINING_UNSAVED:  # the end of the join saves it
            return
        if before == self.membership and self._file.is_up_to_date(before):
            return
        self._save()
        if not self._file.is_up_to_date(self.membership):
            raise SwitchError(f"this is in effect now, but a restart would undo it; {self._file.error}")

    def _with_host_state(self, member: Membership) -> Membership:
        with closing(Table(self._run_dir.table)) as table:
            drained = DRAIN in table.marks.of(HOST)
        options = self._keeper.stored["settings"].document.get("options", {})
        return replace(member, drained=drained, options=membership.saved_options(options))

    def problems(self) -> tuple[str, ...]:
        problems = []
        if self._file.error:
            problems.append(f"a restart would lose recent changes; {self._file.error}")
        if self.is_member and self._reachability_problem:
            problems.append(self._reachability_problem)
        return tuple(problems)

    def join(self, client: ControlClient, request: JoinCluster) -> None:
        self._check_ready(client)
        self._join(ClusterSpec.from_request(request.cluster), rejoin=request.rejoin)
        self._waiting.append(self._keep_waiting(client))
        if not self.phase.is_pending:
            self._finish(None)

    def leave(self, client: ControlClient, request: LeaveCluster) -> None:
        self._check_ready(client)
        if not request.force:
            self._certificate.check_removable()
        advice = self._certificate.advice_on_leaving()
        if self.membership is None:
            if membership.remove(self.membership_path) | self._certificate.remove():  # both must run
                removed = "this switch is not in a cluster; its saved membership was removed"
                raise SwitchError(f"{removed}. {advice}" if advice else removed)
            raise SwitchError("this switch is not in a cluster")
        membership.remove(self.membership_path)
        self._begin_leaving(None, advice)
        self._waiting.append(self._keep_waiting(client))

    def send_token(self, client: ControlClient, _: GetToken) -> None:
        self._check_owner(client)
        if self.membership is None:
            raise SwitchError(_NOT_IN_A_CLUSTER)
        if self.membership.secure:
            self.manage_trust(client, ManageTrust(action="token"))
            return
        if not self.node.address:
            raise SwitchError("this host currently has no address at which others can reach it: check its network")
        token = self.membership.token((self.node.address, self.membership.gossip_port), self._join_seeds)
        self._control.finish(client, {"ok": True, "result": token})

    def manage_trust(self, client: ControlClient, request: ManageTrust) -> None:
        """Forward the request to the router, whose reply goes to the client."""
        self._check_ready(client)
        self._require_router()
        message = {**request.message(), "caller": [client.uid, client.pid]}  # for the audit log
        self._children.send(self._router, messages.TrustRequest(self._register_request(client), message))

    def release_reservations(self, client: ControlClient, request: ReleaseReservations) -> None:
        """Forward the request to the router, whose reply goes to the client."""
        self._check_ready(client)
        self._require_router()
        if len(request.targets) > _MAX_TARGETS or max(map(len, [request.host, *request.targets])) > _MAX_TARGET_LENGTH:
            raise SwitchError(f"give at most {_MAX_TARGETS} names of {_MAX_TARGET_LENGTH} characters, or use --host")
        message = messages.Release(self._register_request(client), list(request.targets), request.host)
        self._children.send(self._router, message)

    def _check_owner(self, client: ControlClient) -> None:
        if not client.is_owner_or_root:
            raise SwitchError(
                f"the switch in {self._run_dir} is user {os.geteuid()}'s: only that user and root may do this"
            )

    def _check_ready(self, client: ControlClient) -> None:
        self._check_owner(client)
        if self.phase is not MembershipPhase.IDLE:
            raise SwitchError("the switch is joining or leaving a cluster: try again in a moment")

    def _keep_waiting(self, client: ControlClient) -> ControlClient:
        """Exempt the client from the control socket's timeout until the router has answered."""
        self._control.release(client)
        client.busy = True
        return client

    def _register_request(self, client: ControlClient) -> int:
        """Return the number for a request to the router whose reply goes to `client`."""
        number = next(self._number)
        self._forwarded[number] = self._keep_waiting(client)
        return number

    def _join(self, spec: ClusterSpec, *, rejoin: bool) -> None:
        if self.membership is None:
            saved = membership.load(self.membership_path)
            name = partial(default_host_name, self._run_dir)
            settings = resolve_membership(spec, saved, name, self._network)
            self.begin(settings, must_join=spec.token is not None)
            return
        settings = resolve_membership(spec, self.membership, lambda: "")
        if settings.label != self.membership.label:
            raise SwitchError("this switch is in another cluster: run `appswitch leave` first")
        if settings.enrollment:
            raise SwitchError("this switch is a member without a certificate: run `appswitch leave`, then join again")
        if settings.ring != self.membership.ring:
            raise SwitchError(
                "this switch does not have the token's key: if the cluster's key was rotated, run `appswitch "
                "leave`, then join again"
            )
        adjusted = replace(self.membership, tunnel_mtu=settings.tunnel_mtu, tunnel_ports=settings.tunnel_ports)
        if replace(settings, seeds=()) != replace(adjusted, seeds=()):
            flags = differing_flags(settings, adjusted)
            raise SwitchError(
                f"this switch is a member with other settings ({', '.join(flags)}): to change them, run "
                "`appswitch down`, then `appswitch up` with the new ones"
            )
        if adjusted != self.membership:
            self._update(adjusted)
            self._children.send(self._router, messages.SetTunnelOptions(adjusted.tunnel_mtu, adjusted.tunnel_ports))
            if self._file.error:
                raise SwitchError(f"this is in effect now, but a restart would undo it; {self._file.error}")
        if spec.token is not None:
            self.membership = replace(adjusted, join_token=settings.join_token)
            self._store_in_keeper()
            self.failure = None
            self._await_router(MembershipPhase.JOINING)
            self._children.send(self._router, messages.Join(list(settings.seeds), rejoin, settings.join_token))

    def _begin_leaving(self, failure: str | None, advice: str | None = None) -> None:
        """Start leaving the cluster. `failure` is reported once this host has left."""
        self._file.cancel_retry()
        self.failure = failure
        self._leave_advice = advice
        with suppress(OSError), closing(Table(self._run_dir.table)) as table:  # if it is full, the advice applies
            table.records.put(DEPARTURE, "", REQUESTED)
        self._await_router(MembershipPhase.LEAVING, _ROUTER_TIMEOUT if self._router.alive else 0.0)
        self._children.dismiss(self._router)  # it leaves the cluster before it exits

    def _require_router(self) -> None:
        if self.membership is None or not self.node.host:
            raise SwitchError(_NOT_IN_A_CLUSTER)
        if self.router_error:
            raise SwitchError(f"the router cannot start; {self.router_error}")
        if not self._router.alive:
            raise SwitchError("the router is restarting: try again in a moment")

    def manage_keys(self, client: ControlClient, request: ManageKeys) -> None:
        """Forward the request to the router, whose reply goes to the client."""
        self._check_ready(client)
        self._require_router()
        action = request.action
        key = request.key
        if action == "add":
            try:
                key = (parse(key) if key is not None else keys.new_secret()).hex()
            except KeyRefused as error:
                raise SwitchError(str(error)) from None
        if action != "list":
            self._save()
            if self._file.error:
                raise SwitchError(f"the keys are unchanged; {self._file.error}")
        number = self._register_request(client)
        self._children.send(self._router, messages.KeyRequest(number, action, key or "", request.force))

    # Messages from and to the router

    def on_router_start(self) -> None:
        assert self.membership is not None
        self.router_state = RouterState.STARTING
        self._reachability_problem = ""
        start = messages.StartRouter(
            self.membership.document(),
            must_join=self.phase.is_pending and self._join_mode.must_join,
            starting=self.phase.is_pending or self._join_mode is JoinMode.REENROLLED,
            rejoin=self._join_mode is JoinMode.REJOIN,
            membership_path=self.membership_path,
            failover_grace=self._failover_grace,
        )
        if self._join_mode is JoinMode.REENROLLED:
            self._join_mode = JoinMode.BACKGROUND
        self._children.send(self._router, start)

    def on_router_message(self, message: Message) -> None:
        member = self.membership
        match message:
            case messages.Joined():
                self.router_state = RouterState.READY
                self.router_error = ""
                if self.phase.is_joining:
                    self._complete_join()
            case messages.JoinFailed(reason):
                log.error("the cluster: %s", reason)
                if self.router_state is not RouterState.READY:
                    self.router_error = reason
                if self.phase.is_pending:
                    is_founder = member is not None and member.enrollment == membership.FOUNDER
                    self._fail(f"{reason}; {membership.UNENCRYPTED_REMEDY}" if is_founder else reason)
            case messages.Secured() if member and not self.phase.is_leaving:
                machine = member.machine or membership.machine_digest(self.membership_path)
                self._update(replace(member, secure=True, enrollment="", machine=machine))
            case messages.ReachabilityChanged(problem):
                self._reachability_problem = problem
            case messages.RestartRouter():
                self._router.request_exit()
            case messages.Reenrolled() if not self.phase.is_leaving:
                self._join_mode = JoinMode.REENROLLED  # a pending `join` outlasts this router
                self._router.request_exit()
            case messages.AddressChanged(address, bind) if member and not self.phase.is_leaving:
                self._update_node(address, bind)
                self._confirm_keys()
            case messages.RingChanged(ring) if member and not self.phase.is_leaving:
                self._update(replace(member, ring=Ring.of(ring)))
                if self.node.host:
                    self._update_node(self.node.address, self.node.bind)
                self._confirm_keys()
            case messages.SerfKeysChanged(changed) if member and member.serf is not None:
                self._update(replace(member, serf=replace(member.serf, keys=changed)))
            case messages.KeyUsageChanged(counts) if member and not self.phase.is_leaving:
                self._update(replace(member, wear=counts))
            case messages.KeyReply(number, reply):
                self._answer(number, reply)
            case messages.MembersChanged(addresses, peers, missing) if member and not self.phase.is_leaving:
                self._join_seeds = addresses or self._join_seeds
                self._update(replace(member.with_seeds(addresses), peers=tuple(peers), missing=tuple(missing)))

    def _update(self, member: Membership) -> None:
        self.membership = member
        if not self.phase.is_pending:
            self._save()

    def _complete_join(self) -> None:
        self._save()
        if self._file.error and self.phase is MembershipPhase.JOINING_UNSAVED:
            self._begin_leaving(f"this host has not joined, because a restart would undo it; {self._file.error}")
        else:
            with suppress(SwitchError):  # the router repeats this when it next saves its keys, and reports a failure
                self._certificate.commit_join()
            self._confirm_keys()
            self._finish(None)

    def _update_node(self, address: str, bind: str) -> None:
        """Update this host's address and header keys, and send any change to the children."""
        assert self.membership is not None
        settings = self.membership
        header_keys = tuple(keys.derive(secret, keys.HEADER) for secret in settings.ring.secrets)
        node = LocalNode(settings.name, address, bind, settings.port_range, header_keys, settings.label)
        if node != self.node:
            self.node = node
            if not self.phase.is_pending:
                self._store_in_keeper()
            self._broadcast_node()

    def _broadcast_node(self) -> None:
        for child in (*self._roles.workers, self._roles.relay, self._roles.gateway, *self._roles.of_extensions):
            self._send_node(child)

    def _send_node(self, child: Child) -> None:
        if child.channel is not None:
            self._unacknowledged[child] += 1
            self._children.send(child, messages.SetNode(self.node))

    def on_child_start(self, child: Child) -> None:
        if self.node.host:
            self._send_node(child)

    def on_node_applied(self, child: Child) -> None:
        self._unacknowledged[child] = max(0, self._unacknowledged[child] - 1)
        self._confirm_keys()

    def on_child_exit(self, child: Child) -> None:
        """Stop waiting for a child that has exited. Its replacement gets the current state."""
        del self._unacknowledged[child]
        self._confirm_keys()

    def _confirm_keys(self) -> None:
        """Notify the router once the cluster's keys are saved and every child uses them."""
        if self.membership and self._file.has_keys_of(self.membership) and not any(self._unacknowledged.values()):
            self._children.send(self._router, messages.RingApplied(self.membership.ring.document()))

    def _answer(self, number: int, reply: wire.Message) -> None:
        client = self._forwarded.pop(number)
        self._control.reply(client, reply)
        client.sock.close()

    def on_router_exit(self) -> bool:
        """Handle the router's exit, and return whether to restart it."""
        self.router_state = RouterState.STOPPED
        for number in list(self._forwarded):
            self._answer(number, {"ok": False, "error": "the router exited: see the switch's log, and try again"})
        if self.phase.is_leaving:
            self._complete_leave()
        elif self.phase.is_pending and self._join_mode.must_join:
            self._fail("the router exited: see the switch's log")
        if not self.is_member:
            self.remove_tunnel()
        return self.is_member

    def remove_tunnel(self) -> None:
        """Remove the WireGuard device, after the router has exited for good."""
        self._certificate.remove_tunnel()

    def _save_and_confirm_keys(self) -> None:
        self._save()
        self._confirm_keys()

    def _await_router(self, phase: MembershipPhase, seconds: float = _ROUTER_TIMEOUT) -> None:
        self.phase = phase
        self._timeout.start(seconds)

    def _on_timeout(self) -> None:
        self._timeout.start(_ROUTER_TIMEOUT)  # until `_finish`
        if not self.phase.is_leaving:
            self._fail("the router does not answer: see the switch's log")
        elif self._router.alive:
            self._router.kill()
        else:
            self._complete_leave()

    def _fail(self, reason: str) -> None:
        is_first_join = not self.node.host  # otherwise this host is already a member
        if is_first_join:
            self.membership = None
            self._file.cancel_retry()
            self._children.dismiss(self._router)
        elif not self.phase.is_leaving:
            self._save_and_confirm_keys()  # they may have changed during the join
        self._finish(reason)

    def _complete_leave(self) -> None:
        self.membership = None
        self.phase = MembershipPhase.IDLE
        self._keeper.drop("cluster")
        with closing(Table(self._run_dir.table)) as table:
            departure = table.records.get(DEPARTURE, "")
            table.forget_cluster()
        self.node = LocalNode()
        self._broadcast_node()
        try:
            if self._leave_advice is None:
                self._certificate.discard_join()
            else:
                self._certificate.remove()
        except SwitchError as error:
            self.failure = self.failure or f"this switch has left its cluster, but {error}"
        log.info("this switch has left its cluster")
        self._finish(self.failure, {RETURNED: "", CLONED: _CERTIFICATE_KEPT}.get(departure, self._leave_advice or ""))

    def _store_in_keeper(self) -> None:
        assert self.membership is not None
        self._keeper.put("cluster", {"membership": self.membership.document(), "node": self.node.document()})

    def _save(self) -> None:
        assert self.membership is not None
        self._store_in_keeper()
        self._file.save(self.membership)
        self._publish_save_error()

    def _publish_save_error(self) -> None:
        """Tell the other hosts why this one does not confirm their changes, or that it can save them again."""
        with suppress(OSError), closing(Table(self._run_dir.table)) as table:
            if table.records.get(SAVE_ERROR, "") != self._file.error:
                table.records.put(SAVE_ERROR, "", self._file.error)

    def _finish(self, failure: str | None, remark: str = "") -> None:
        """Finish the pending join or leave, and reply to the clients that wait for it. `remark` is about a leave."""
        self.failure = failure
        self.phase = MembershipPhase.LEAVING_AFTER_ERROR if self.phase.is_leaving else MembershipPhase.IDLE
        self._timeout.cancel()
        waiting = self._waiting
        self._waiting = []
        for client in waiting:
            result = {"remark": remark} if remark else self._join_result()
            reply = {"ok": True, "result": result} if failure is None else {"ok": False, "error": failure}
            self._control.reply(client, reply)
            client.sock.close()

    def _join_result(self) -> dict[str, Any] | None:
        result = self.summary()
        if result is not None and (remark := address_range.mismatch_warning(self._network, result["label"])):
            result["remark"] = remark
        return result

    def summary(self) -> dict[str, Any] | None:
        """Return the membership for `status`, or None outside a cluster."""
        if self.membership is None:
            return None
        serf = self.membership.serf
        key = self.membership.ring.primary
        return {
            "label": self.membership.label,
            "name": self.membership.name,
            "address": self.node.address,
            "secure": self.membership.secure,
            "key": {"name": key, "worn": used_fraction(self.membership.wear.get(key, 0))},
            "serf": serf and {"port": serf.port, "encrypted": bool(serf.keys)},
            "missing": sorted(name for name, _, _ in self.membership.missing),
        }

    def abandon(self) -> None:
        """Release the clients' sockets without closing them, in a forked process."""
        for client in [*self._waiting, *self._forwarded.values()]:
            client.sock.detach()
