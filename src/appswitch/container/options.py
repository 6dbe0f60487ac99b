"""A container's name, tags and options, from what was said by whoever runs it. Its image has no say. Pure."""

from __future__ import annotations

import re
import signal
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from appswitch.container.facts import Facts
from appswitch.model import health
from appswitch.model.containers import engine_tags
from appswitch.model.containers.container import POD
from appswitch.model.containers.engine_tags import as_label
from appswitch.model.identity import Refusal, check_name
from appswitch.model.policy import groups
from appswitch.model.program_spec import FIELDS, ProgramSpec, Repeated
from appswitch.text import duration
from appswitch.text.number import whole

_PREFIX, _TAG = "appswitch.", "tag."
#: The fields that a label of the same name sets. Tags have one label each, and the engine sets the hostname.
_LABELS = {field.option: field for field in FIELDS if field not in (ProgramSpec.tags, ProgramSpec.hostname)}
_KEYS = (*_LABELS, "ports", "drain")
_PORTS_MOST = 2048
_MAX_UNSCOPED = 136
#: Seconds that open connections are given before a container gets its stop signal; and the most.
_DRAIN, _DRAIN_MOST = 2.0, 60.0


class Wishes(NamedTuple):
    """`request`: as `appswitch run` makes it. `name_given`: by appswitch.name. The rest: see `Container`."""

    request: dict[str, Any]
    name_given: bool
    owner: str
    ports: Sequence[str] | None
    drain: float = _DRAIN
    stop_signal: str = ""
    scoped: bool = False
    engine_first: bool = False
    plain: bool = False
    alias: str = ""
    group_ports: Sequence[str] | None = None

    def stops(self, sent: str) -> bool:
        """Is this signal meant to end the container? The kubelet sends no others."""
        return self.owner.startswith(POD) or _signal(sent) in (_signal("TERM"), _signal(self.stop_signal))


def _signal(text: str) -> str:
    """Its number, from a number or a name; SIGTERM's from nothing."""
    return str(signal.Signals.__members__.get("SIG" + (text or "TERM").upper().removeprefix("SIG"), text))


def ours(pairs: Mapping[str, str]) -> dict[str, str]:
    """The labels or annotations that are meant for AppSwitch, without the prefix. Refusal."""
    for key, value in pairs.items():
        if value and key.lower().startswith(_PREFIX) and not key.startswith(_PREFIX):
            raise Refusal(f"{key[:80]} is unknown: write {_PREFIX} in lower case")
    return {key[len(_PREFIX) :]: value for key, value in pairs.items() if key.startswith(_PREFIX)}


def decide(facts: Facts, *, scoped: bool = False) -> Wishes:
    """Refusal when something is unknown or ambiguous. `scoped`: the installation has scoped names."""
    said = _said(facts)
    for key in said:
        if key not in _KEYS and not key.startswith(_TAG):
            raise Refusal(f"{_PREFIX}{key[:80]} is unknown: after {_PREFIX} write tag.KEY, {', '.join(_KEYS)}")
        if key.startswith(_TAG) and engine_tags.is_reserved(key.removeprefix(_TAG)):
            raise Refusal(f"{_PREFIX}{key[:80]} is set by AppSwitch from what the engine says: choose another key")
    name, tags = _scope(facts) if scoped else (facts.name, [])
    spec = _spec(said, facts, name, tags)
    if (check := health.check_of(spec)) is not None and check.kind == health.COMMAND:
        raise Refusal("--health cannot run a command within a container's limits: give tcp or http:/PATH")
    # Any program can connect to the engine's address: with all ports open there, a group would keep nobody out.
    ports = said.get("ports", "none" if _TAG + groups.GROUP in said else "all")
    try:
        drain = duration.parse(said["drain"], 0, _DRAIN_MOST) if "drain" in said else _DRAIN
    except ValueError as error:
        raise Refusal(f"{_PREFIX}drain {error}") from None
    stop_signal = facts.stop_signal or facts.annotations.get("org.opencontainers.image.stopSignal", "")
    return Wishes(
        spec.request(),
        "name" in said,
        facts.owner,
        _ports(ports, facts.published),
        drain,
        stop_signal,
        scoped,
        engine_first=scoped and (facts.engine_dns or facts.owner.startswith(POD)),
        plain=not said,
        alias="" if "name" in said or name == facts.name else facts.name.lower(),
        group_ports=None if "ports" in said else sorted(facts.published)[:_PORTS_MOST],
    )


def _scope(facts: Facts) -> tuple[str, list[str]]:
    """Its scoped name, and the tags of its namespace or project."""
    if facts.owner.startswith(POD):
        namespace, _, pod = facts.owner.removeprefix(POD).partition("/")
        return f"{as_label(pod)}.{as_label(namespace)}.pod", [f"{engine_tags.NAMESPACE}={namespace}"]
    tags = [f"{engine_tags.PROJECT}={facts.project}"] if facts.project else []
    name = facts.name if is_name(facts.name) else as_label(facts.name)
    return (f"{name}.{as_label(facts.project)}" if facts.owner and facts.project else name), tags


def is_name(text: str) -> bool:
    """Whether it is a valid name that leaves room for a project's."""
    try:
        return len(check_name(text)) <= _MAX_UNSCOPED
    except Refusal:
        return False


def _spec(labels: Mapping[str, str], facts: Facts, name: str, tags: list[str]) -> ProgramSpec:
    """Combine the labels with the engine's own settings. Raises Refusal if they conflict."""
    spec = ProgramSpec({ProgramSpec.name: name, ProgramSpec.egress: "deny" if facts.internal else None})
    for key, text in labels.items():
        if key.startswith(_TAG):
            tags += (f"{key.removeprefix(_TAG)}={value}" for value in _split(text))
        elif key in _LABELS:
            spec.given[_LABELS[key]] = _split(text) if isinstance(_LABELS[key], Repeated) else text
    if spec.at and facts.expose:
        raise Refusal("with --at, the ports of -p would be opened at gateways: give them as --expose instead")
    return ProgramSpec({**spec.given, ProgramSpec.tags: tags, ProgramSpec.expose: [*spec.expose, *facts.expose]})


def _said(facts: Facts) -> dict[str, str]:
    """Annotations and labels together. An empty value is none."""
    said, labels = ours(facts.annotations), ours(facts.labels)
    for key, value in labels.items():
        shown = _PREFIX + key[:80]
        doubtful = facts.image_labels is None or facts.image_labels.get(_PREFIX + key) == value
        if not value or (doubtful and key in said):
            continue
        if facts.image_labels is None:
            raise Refusal(f"the label {shown} may be the image's, which cannot be read: give it with --annotation")
        if doubtful:
            raise Refusal(
                f"the image has the label {shown}, and an image may not choose its identity: "
                f"give another value, or none with --label {shown}="
            )
        if said.setdefault(key, value) != value:
            raise Refusal(f"{shown} has one value as a label and another as an annotation: give only one")
    return {key: value for key, value in said.items() if value}


def _split(text: str) -> list[str]:
    return [part.strip() for part in text.split(",")] if text else []


def _ports(text: str, published: Sequence[str]) -> list[str] | None:
    if text == "all":
        return None
    found = set(published)
    for part in [] if text == "none" else _split(text):
        number, _, protocol = part.partition("/")
        if whole(number, 1, 65535) is None or protocol not in ("", "tcp", "udp"):
            raise Refusal(f"{_PREFIX}ports takes all, none, or a list such as 80,53/udp, not {text[:80]!r}")
        found.add(f"{int(number)}/{protocol or 'tcp'}")
    if len(found) > _PORTS_MOST:
        raise Refusal(f"more than {_PORTS_MOST} single ports cannot be opened: give {_PREFIX}ports=all")
    return sorted(found)


def reworded(sentence: str) -> str:
    """A refusal of the switch's, with the options of `appswitch run` as a container has them."""
    return re.sub(rf"--({'|'.join(_KEYS)})\b", rf"{_PREFIX}\1", sentence).replace("--tag ", _PREFIX + _TAG)
