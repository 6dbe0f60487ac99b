"""Handles the `kubernetes` request, in which AppSwitch's agent on a Kubernetes node reports Services and pods.

A connection first sends the whole state, then changes; None deletes an entry. A nonzero `lease` completes a report, and
is the seconds for which it holds. After that, ClusterIPs fall back to kube-proxy and pods to the pod network. Open
connections are not affected.
"""

import logging
import os
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing

from appswitch.control.errors import SwitchError
from appswitch.control.requests import ReportKubernetes
from appswitch.linux.events.timers import Timer
from appswitch.model.containers import detours, engine_tags
from appswitch.model.containers.engine_namespace import PodFacts
from appswitch.model.identity import Refusal, check_tags
from appswitch.model.routing import cluster_ip
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.switch.supervisor.control import ControlClient
from appswitch.switch.supervisor.dispatch import Dispatcher
from appswitch.switch.supervisor.extension import SupervisorExtension
from appswitch.table.store import Table

log = logging.getLogger("appswitch.supervisor")

_RETRY_INTERVAL = 1.0


class NodeAgent(SupervisorExtension):
    """Applies the agent's reports. `set_pods` passes the facts about this host's pods to the containers."""

    def __init__(self, context: SupervisorContext, set_pods: Callable[[Mapping[str, PodFacts]], None]) -> None:
        self._control = context.control
        self._table_path = context.run_dir.table
        self._set_pods = set_pods
        self._lease = Timer(context.loop, self._expire)
        self._client: ControlClient | None = None
        self._pods: dict[str, PodFacts] = {}
        self._pods_changed = False
        #: Entries of an earlier connection that this one has not confirmed.
        self._stale: set[cluster_ip.Address] = set()

    def add_handlers(self, dispatcher: Dispatcher, membership_path: str) -> None:
        dispatcher.on(ReportKubernetes, self.handle)

    def resume(self) -> None:
        """Keep the previous supervisor's lease for its maximum length, so that the agent can reconnect."""
        with closing(Table(self._table_path)) as table:
            pods = table.cluster_ips.leased_pods()
        if pods is not None:
            self._lease.start(cluster_ip.MAX_LEASE)
            self._set_pods(pods)

    def handle(self, client: ControlClient, request: ReportKubernetes) -> None:
        """Apply a report. Raises SwitchError if it is not from root, is invalid, or does not fit into the table."""
        if client.uid != 0 or os.geteuid() != 0:
            raise SwitchError("only root may report Kubernetes' state, and only to root's switch")
        try:
            services = dict(cluster_ip.parse(*item) for item in request.services.items())
            pods = {key: _pod(*pod, request.detours.get(key, "")) if pod else None for key, pod in request.pods.items()}
        except (ValueError, Refusal) as error:
            raise SwitchError(f"the agent's report is invalid ({error}): use the switch's version of it") from None
        try:
            self._apply(client, services, pods, request.lease)
        except OSError as error:
            raise SwitchError(f"the table has no room for the report ({error.strerror}): free some space") from None
        self._control.reset_timeout(client)
        self._control.reply(client, {"ok": True})

    def _apply(
        self,
        client: ControlClient,
        services: Mapping[cluster_ip.Address, cluster_ip.ClusterIp | None],
        pods: Mapping[str, PodFacts | None],
        lease: float,
    ) -> None:
        is_unchanged = not (services or pods or self._pods_changed)
        if client is self._client and self._lease.pending and is_unchanged:  # only a renewal
            if lease:
                self._lease.start(lease)
            return
        with closing(Table(self._table_path)) as table:
            if client is not self._client:
                if self._client is not None:
                    self._control.refuse(self._client, "another agent has connected, as during a rollout")
                self._client, self._stale = client, table.cluster_ips.addresses()
                self._pods, self._pods_changed = {}, True
            self._stale -= services.keys()
            table.cluster_ips.update(services)
            if pods:
                self._pods = {key: facts for key, facts in {**self._pods, **pods}.items() if facts is not None}
                self._pods_changed = True
            if not lease:
                return
            table.cluster_ips.update(dict.fromkeys(self._stale))  # None deletes them
            self._stale.clear()
            if self._pods_changed:
                table.cluster_ips.set_lease(self._pods)
        if not self._lease.pending:
            log.info("the node agent has synced")
        self._lease.start(lease)
        if self._pods_changed:
            self._set_pods(self._pods)
            self._pods_changed = False

    def _expire(self) -> None:
        log.warning("the node agent is gone or not synced: pods use the pod network and kube-proxy")
        self._pods_changed = True
        try:
            with closing(Table(self._table_path)) as table:
                table.cluster_ips.set_lease(None)
            self._set_pods({})
        except OSError as error:
            log.error("the node agent's report cannot be withdrawn: %s", error)
            self._lease.start(_RETRY_INTERVAL)


def _pod(texts: Sequence[str], selected: bool | None, uid: str, detour: str) -> PodFacts:
    """Validate a pod's tags. `selected` says whether a NetworkPolicy selects the pod, if that is known."""
    tags = check_tags(texts)
    if not all(key == engine_tags.SERVICE_ACCOUNT or key.startswith(engine_tags.LABEL) for key, _ in tags):
        raise ValueError("a pod has a tag that is neither a label nor its service account")
    if detour and detour not in detours.OF_PODS:
        raise ValueError(f"a pod cannot stay on the pod network for the cause {detour!r:.40}")
    return PodFacts(tags, selected, uid, detour)
