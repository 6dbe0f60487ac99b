"""Chooses the selectors (`from` and `to`) of a policy that `suggest.py` generates.

A flow record knows a program only by name or address. Where these do not last, as for pods, its tags are used.
"""

import re
from collections import defaultdict
from collections.abc import Iterable
from typing import NamedTuple

from appswitch.model.address import is_link_local, pack, unpack
from appswitch.model.apps import app_tags
from appswitch.model.containers.engine_tags import LABEL, NAMESPACE, SERVICE_ACCOUNT, is_reserved
from appswitch.model.identity import Refusal, check_name
from appswitch.model.policy.party import Party
from appswitch.model.policy.rules import is_pattern

#: The labels that name a workload, and so survive a rollout.
_WORKLOAD_LABELS = {
    LABEL + key
    for key in ("app", "k8s-app", "component", *(f"app.kubernetes.io_{x}" for x in ("name", "instance", "component")))
}
#: Kubernetes generates suffixes from these characters. A CronJob's pods also have a time in their names.
_RANDOM = "[bcdfghjklmnpqrstvwxz2456789]"
_GENERATED_POD = re.compile(rf"(.+?)(?:-{_RANDOM}{{6,10}}|-[0-9]{{8,}})?-{_RANDOM}{{5}}(\.[^.]+\.pod)")


class Side(NamedTuple):
    """The keys of a rule's `from` or `to`. `note` becomes a comment, such as what else the selector matches."""

    name: str = ""
    ip: tuple[str, ...] = ()
    tag: tuple[str, ...] = ()
    user: tuple[int, ...] = ()
    outside: bool = False
    note: str = ""
    domain: tuple[str, ...] = ()


class SideChooser:
    """Chooses selectors, using the attributes of the running programs."""

    def __init__(self, programs: Iterable[Party]) -> None:
        self._by_label: dict[str, list[Party]] = defaultdict(list)
        self._by_workload: dict[str, list[Party]] = defaultdict(list)
        self._also_matched: dict[str, set[str]] = defaultdict(set)
        for party in programs:
            self._by_label[party.label].append(party)
            if party.name and (pattern := _workload_pattern(party.name)):
                self._by_workload[pattern].append(party)
            for key in (*party.names[1:], party.address and unpack(party.address)):
                if key and party.name:
                    self._also_matched[key].add(party.name)
            if party.name and party.label != party.name:
                self._also_matched[party.name].add(party.label)

    def for_label(self, label: str) -> set[Side]:
        """Return the selectors for the programs with this label; none if nothing lasting identifies them."""
        name, part = app_tags.split(label)
        if part is not None:
            return {Side(name, tag=(f"{app_tags.PART}={label}",))} if _is_name(name) else set()
        running = self._by_label.get(label, [])
        others = ", ".join(sorted(self._also_matched.get(label, ())))
        note = others and f"{label} also selects {others}."
        try:
            address = pack(label)
        except ValueError:
            return self._for_name(label, running, note) if _is_name(label) else set()
        if is_link_local(address):
            return {side for party in running if (side := _tag_selector(party))}
        return {Side(ip=(unpack(address),), note=note)}

    def _for_name(self, name: str, running: list[Party], note: str) -> set[Side]:
        """Return the selectors for a name. Pods are selected by their tags or by a name pattern."""
        pattern = _workload_pattern(name)
        if not name.endswith(".pod") or any(NAMESPACE not in dict(party.tags) for party in running):
            return {Side(name, note=note)}
        by_name = Side(pattern, note=f"{pattern} stands for pods whose labels are unknown.") if pattern else Side(name)
        return {_pod_selector(party) or by_name for party in running or self._by_workload.get(pattern, [])} or {by_name}


def _is_name(text: str) -> bool:
    try:
        return check_name(text) == text
    except Refusal:
        return False


def _workload_pattern(name: str) -> str:
    """Return a pattern for the pods of the same workload, or "" if the name is not a generated one."""
    match = _GENERATED_POD.fullmatch(name)
    return f"{match[1]}-*{match[2]}" if match else ""


def _pod_selector(party: Party) -> Side | None:
    """Return a selector for a pod's workload, or None if its tags do not identify one."""
    tags = {key: value for key, value in party.tags if not is_pattern(value)}
    labels = sorted(_WORKLOAD_LABELS & tags.keys())
    if NAMESPACE not in tags or (not labels and tags.get(SERVICE_ACCOUNT, "default") == "default"):
        return None
    chosen = tuple(f"{key}={tags[key]}" for key in (NAMESPACE, SERVICE_ACCOUNT, *labels) if key in tags)
    return Side(tag=chosen, note="Pods are selected by their tags, because their names change at a rollout.")


def _tag_selector(party: Party) -> Side | None:
    """Return a selector for a nameless program, or None. Tags with * or ? are skipped: a rule cannot escape them."""
    tags = tuple(f"{key}={value}" for key, value in party.tags if not is_pattern(value) and not is_reserved(key))
    if not tags or party.uid is None:
        return None
    note = "Widened: a program has no name, so this selects all with its tags and user."
    return Side(tag=tags, user=(party.uid,), note=note)
