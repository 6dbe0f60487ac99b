"""The node agent's copy of the Kubernetes objects, and the messages that bring the switch up to date with it."""

import json
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from typing import Any, NamedTuple

from appswitch.control.requests import ReportKubernetes
from appswitch.features.kubernetes import pods, policy_apis, services
from appswitch.features.kubernetes.services import Entries, Object
from appswitch.model.containers import detours
from appswitch.model.containers.engine_tags import LABEL, misplaced_labels
from appswitch.model.routing.cluster_ip import MAX_LEASE

PODS, SERVICES, SLICES, POLICIES, GROUPS = "pods", "services", "endpointslices", "networkpolicies", "API groups"
READERS: dict[str, Callable[[Object], Any]] = {
    PODS: pods.read_pod,
    SERVICES: services.read_service,
    SLICES: services.read_slice,
    POLICIES: pods.read_policy,
}
#: Seconds for which the objects are trusted after the API server last confirmed them.
MAX_AGE = 10.0
#: A message is sent once it exceeds this many bytes. This also limits the switch's work for one message.
MESSAGE_SIZE = 32 << 10

#: The sections of the `kubernetes` request, "services" and "pods", each with its entries.
Report = dict[str, dict[str, Any]]


class Update(NamedTuple):
    """A change to the objects of one kind."""

    kind: str
    objects: Mapping[str, Any]  # maps NAMESPACE/NAME to a result of READERS, or to None for a deletion
    complete: bool = False  # no other objects of this kind exist
    confirmed: float = 0.0  # the time at which the API server proved that no change is missing, or 0 if it did not


class AgentState:
    """Holds the objects, and caches the report for the switch that is derived from them."""

    def __init__(self, node: str, *, ignore_other_policies: bool = False) -> None:
        self._node, self._ignore_other_policies = node, ignore_other_policies
        self._objects: dict[str, dict[str, Any]] = {kind: {} for kind in (*READERS, GROUPS)}
        self._confirmed: dict[str, float] = {}
        self._slices: dict[str, dict[str, services.EndpointSlice]] = defaultdict(dict)  # by Service, then by own key
        self._entries: dict[str, Entries] = {}  # by Service
        self._outdated: set[str] = set()  # the Services whose entries must be recomputed
        self._report: Report = {}

    def apply(self, update: Update) -> None:
        known = self._objects[update.kind]
        deleted = dict.fromkeys(known.keys() - update.objects.keys()) if update.complete else {}
        for key, new in {**deleted, **update.objects}.items():
            old = known.pop(key, None)
            if new is not None:
                known[key] = new
            if new != old:
                self._on_change(update.kind, key, old, new)
        if update.confirmed:
            self._confirmed[update.kind] = update.confirmed

    def _on_change(self, kind: str, key: str, old: Any, new: Any) -> None:
        """Invalidate the parts of the report that depend on this object, and update the index of slices."""
        self._report.pop("services" if kind in (SERVICES, SLICES) else "pods", None)
        if kind == SERVICES:
            self._outdated.add(key)
        elif kind == SLICES:
            if old is not None:
                del self._slices[old.service][key]
                self._outdated.add(old.service)
            if new is not None:
                self._slices[new.service][key] = new
                self._outdated.add(new.service)

    def lease(self, now: float) -> float:
        """Return the seconds for which the switch may use the report: 0 until all is listed, or if a kind is stale."""
        if self._confirmed.keys() != self._objects.keys():
            return 0.0
        return max(0.0, min(MAX_LEASE, *(self._confirmed[kind] + MAX_AGE - now for kind in READERS)))

    def report(self) -> Report:
        """Return the current report. A section that has not changed is the same object as in the last report."""
        if "services" not in self._report:
            self._report["services"] = self._services()
        if "pods" not in self._report:
            unknown = bool(self._other_policies())
            self._report["pods"] = {key: self._pod(pod, unknown) for key, pod in self._objects[PODS].items()}
        return dict(self._report)

    def _pod(self, pod: pods.Pod, has_other_policies: bool) -> tuple[object, ...]:
        """Return a pod's tags, whether a policy selects it (None if unknown), its uid, and any cause of a detour."""
        selected = pods.is_selected(pod, self._objects[POLICIES].values()) or (None if has_other_policies else False)
        if has_other_policies:
            return pod.tags, selected, pod.uid, detours.OTHER_POLICY
        return (
            (pod.tags, selected, pod.uid, detours.BANDWIDTH)
            if pod.has_bandwidth_limit
            else (pod.tags, selected, pod.uid)
        )

    def _services(self) -> Entries:
        """Recompute the entries of outdated Services, and return the entries of all."""
        while self._outdated:
            key = self._outdated.pop()
            self._entries.pop(key, None)
            if service := self._objects[SERVICES].get(key):
                self._entries[key] = services.entries(service, self._slices[key].values(), self._node)
            if not self._slices[key]:
                del self._slices[key]
        return {key: entry for entries in self._entries.values() for key, entry in entries.items()}

    def _other_policies(self) -> list[str]:
        """Return the cluster's API groups whose network policies the agent cannot evaluate."""
        return [] if self._ignore_other_policies else policy_apis.with_other_policies(self._objects[GROUPS])

    def warnings(self) -> set[str]:
        texts = set()
        for key, pod in self._objects[PODS].items():
            if pod.omitted:
                texts.add(
                    f"pod {key} has more labels than fit into its tags, so policy does not see "
                    f"{', '.join(pod.omitted)}: use fewer or shorter labels"
                )
            label_tags = tuple((LABEL + label, "") for label in pod.labels)
            texts.update(f"pod {key}: {text}" for text in misplaced_labels(label_tags))
        if groups := self._other_policies():
            texts.add(
                f"the cluster may have network policies of {', '.join(groups)}, which AppSwitch cannot evaluate, so "
                "all pods stay on the pod network: if none applies to them, give the agent --ignore-other-policies"
            )
        return texts


def messages(sent: Report, report: Report, lease: float) -> Iterator[ReportKubernetes]:
    """Yield the requests that turn `sent` into `report`. There is at least one, and the last carries the lease."""
    changes: dict[str, Any] = {}
    size = 0
    for section, new in report.items():
        old = sent.get(section, {})
        if old is new:
            continue
        changed = {key: value for key, value in new.items() if old.get(key) != value}
        for key, value in (dict.fromkeys(old.keys() - new.keys()) | changed).items():
            if size > MESSAGE_SIZE:
                yield ReportKubernetes(**changes)
                changes, size = {}, 0
            if section == "pods" and value is not None and len(value) > 3:  # its detour has a section of its own
                changes.setdefault("detours", {})[key], value = value[3], value[:3]
            changes.setdefault(section, {})[key] = value
            size += len(json.dumps([key, value]))
    yield ReportKubernetes(**changes, lease=lease)
