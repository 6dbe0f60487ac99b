"""Derives a container's name, tags and options from its appswitch.* labels and annotations. This module does no I/O.

Only the user who runs the container may set them. Values that come from the image are refused.
"""

import re
import signal
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from appswitch.features.containers.engines.facts import Facts
from appswitch.model.containers import engine_tags
from appswitch.model.containers.container import POD
from appswitch.model.containers.engine_tags import as_label
from appswitch.model.identity import Refusal, check_name
from appswitch.model.options import health, proxy
from appswitch.model.options.fields import Repeated
from appswitch.model.options.program_spec import FIELDS, ProgramSpec
from appswitch.model.policy import groups
from appswitch.util.text import duration
from appswitch.util.text.number import whole

_PREFIX, _TAG = "appswitch.", "tag."
#: The fields that a label of the same name sets. Tags have one label each, the engine sets the hostname and the files,
#: and the machine's localhost is not for containers.
_LABELS = {field.option: field for field in FIELDS if field.has_label}
_KEYS = (*_LABELS, "ports", "drain", "path")
#: The keys whose empty value could be mistaken for "nothing", each with a value that restricts.
_RESTRICTING = {"egress-allow": "none", "egress": "deny", "ports": "none", _TAG + groups.GROUP: "NAME"}
#: Those of them that also have a value which restricts nothing.
_LIFTED_BY_VALUE = ("egress", "ports")
_MAX_PORTS = 2048
_MAX_UNSCOPED_LENGTH = 136
#: The default and maximum time, in seconds, that open connections get before a container receives its stop signal.
_DEFAULT_DRAIN, _MAX_DRAIN = 2.0, 60.0


class ContainerOptions(NamedTuple):
    """What the user has chosen for a container. It is stored by position in the bundle: do not reorder the fields."""

    request: dict[str, Any]  # the registration request, as `appswitch run` builds it
    name_given: bool  # appswitch.name is set
    owner: str  # its pod or Compose project
    ports: Sequence[str] | None  # those open at the address that its engine gave it, or None for all
    drain: float = _DEFAULT_DRAIN
    stop_signal: str = ""
    scoped: bool = False  # default names are qualified by the Compose project or the Kubernetes namespace
    engine_first: bool = False  # it uses the DNS and addresses of its engine (Docker, Podman, containerd)
    plain: bool = False  # no appswitch.* key is set
    alias: str = ""  # its name without the project, if that differs
    group_ports: Sequence[str] | None = None  # replaces `ports` while it has a group tag that was added later
    table_first: bool = False  # despite `engine_first`, it has the switch's resolv.conf and hosts

    @property
    def has_engine_names(self) -> bool:
        """Whether it keeps the resolv.conf that its engine has written."""
        return self.engine_first and not self.table_first

    by_engine: bool = False  # appswitch.path=engine is set
    inherits_list: bool = False  # its allow list is that of the container whose network it joins

    @property
    def enforces_allow_list(self) -> bool:
        """Whether it has an allow list that is enforced."""
        options = self.request["options"]
        return bool(options.get("egress_allow")) and str(options.get("egress_audit")).strip().lower() != "true"

    def with_allow_list(self, egress_allow: str, egress_audit: bool) -> ContainerOptions:
        """Return the options with the stored allow list of another program."""
        spec = ProgramSpec({ProgramSpec.egress_allow: [egress_allow], ProgramSpec.egress_audit: egress_audit or None})
        spec.given[ProgramSpec.egress_proxy] = proxy.NONE  # as for every container that runs
        listed = {key: value for key, value in spec.request()["options"].items() if value}
        return self._with_options(listed)._replace(inherits_list=True)

    def with_egress(self, egress: str) -> ContainerOptions:
        """Return the options with this value of `egress`, unless the container has one."""
        return self if self.request["options"].get("egress") else self._with_options({"egress": egress})

    def _with_options(self, more: Mapping[str, Any]) -> ContainerOptions:
        return self._replace(request=self.request | {"options": self.request["options"] | dict(more)})

    def is_stop_signal(self, signal_name: str) -> bool:
        """Return whether this signal is meant to stop the container. The kubelet sends signals for no other purpose."""
        stop_signals = _signal_number("TERM"), _signal_number(self.stop_signal)
        return self.owner.startswith(POD) or _signal_number(signal_name) in stop_signals


def _signal_number(text: str) -> str:
    """Convert a signal's name or number to its number. An empty string means SIGTERM."""
    return str(signal.Signals.__members__.get("SIG" + (text or "TERM").upper().removeprefix("SIG"), text))


def appswitch_keys(pairs: Mapping[str, str]) -> dict[str, str]:
    """Return the appswitch.* labels or annotations without the prefix. Raises Refusal if the prefix has capitals."""
    for key, value in pairs.items():
        if value and key.lower().startswith(_PREFIX) and not key.startswith(_PREFIX):
            raise Refusal(f"{key[:80]} is unknown: write {_PREFIX} in lower case")
    return {key[len(_PREFIX) :]: value for key, value in pairs.items() if key.startswith(_PREFIX)}


def has_keys(pairs: Mapping[str, str]) -> bool:
    """Return whether these labels or annotations set an appswitch.* key. `path` does not count as one."""
    return any(value and key.startswith(_PREFIX) and key != _PREFIX + "path" for key, value in pairs.items())


def decide(facts: Facts, *, scoped: bool = False, outside_first: bool = False) -> ContainerOptions:
    """Return the container's options. Raises Refusal if a key is unknown, or a value is invalid or ambiguous.

    With `outside_first`, a plain container keeps its engine's resolv.conf and hosts on the default bridge too.
    """
    settings = _user_settings(facts)
    _check_empty_values(facts)
    if (path := settings.pop("path", "auto")) not in ("auto", "engine"):  # it only asks for less, so it is no key
        raise Refusal(f"{_PREFIX}path takes auto or engine, not {path[:80]!r}")
    for key in settings:
        if key.replace("_", "-") in ("host-port", "host-ports"):
            raise Refusal(
                f"{_PREFIX}{key} is not for containers, which must not reach this machine's localhost: remove it, and "
                "connect to another address of the machine"
            )
        if key not in _KEYS and not key.startswith(_TAG):
            raise Refusal(f"{_PREFIX}{key[:80]} is unknown: after {_PREFIX} write tag.KEY, {', '.join(_KEYS)}")
        if key.startswith(_TAG) and engine_tags.is_reserved(key.removeprefix(_TAG)):
            raise Refusal(f"{_PREFIX}{key[:80]} is set by AppSwitch from what the engine says: choose another key")
    name, tags = _scoped_name(facts) if scoped else (facts.name, [])
    spec = _build_spec(settings, facts, name, tags)
    if (check := health.check_of(spec)) is not None and check.kind == health.COMMAND:
        raise Refusal("--health cannot run a command within a container's limits: give tcp or http:/PATH")
    # Any program can connect to the engine's address, so with all ports open there a group would isolate nothing.
    ports = settings.get("ports", "none" if _TAG + groups.GROUP in settings else "all")
    try:
        drain = duration.parse(settings["drain"], 0, _MAX_DRAIN) if "drain" in settings else _DEFAULT_DRAIN
    except ValueError as error:
        raise Refusal(f"{_PREFIX}drain {error}") from None
    stop_signal = facts.stop_signal or facts.annotations.get("org.opencontainers.image.stopSignal", "")
    has_engine_dns = facts.engine_dns or facts.owner.startswith(POD)
    engine_first = scoped and (has_engine_dns or facts.has_network)
    return ContainerOptions(
        spec.request(),
        "name" in settings,
        facts.owner,
        _parse_ports(ports, facts.published),
        drain,
        stop_signal,
        scoped,
        engine_first=engine_first,
        plain=not settings,
        by_engine=path == "engine",
        alias="" if "name" in settings or name == facts.name else facts.name.lower(),
        group_ports=None if "ports" in settings else sorted(facts.published)[:_MAX_PORTS],
        table_first=engine_first and not has_engine_dns and (bool(settings) or not outside_first),
    )


def _scoped_name(facts: Facts) -> tuple[str, list[str]]:
    """Return the container's scoped name, and the tags of its namespace or project."""
    if facts.owner.startswith(POD):
        namespace, _, pod = facts.owner.removeprefix(POD).partition("/")
        return f"{as_label(pod)}.{as_label(namespace)}.pod", [f"{engine_tags.NAMESPACE}={namespace}"]
    tags = [f"{engine_tags.PROJECT}={facts.project}"] if facts.project else []
    name = as_name(facts.name)
    return (engine_tags.scoped(name, facts.project) if facts.owner and facts.project else name), tags


def as_name(text: str) -> str:
    """Convert an engine's name for a container or service to one that a project's name can be appended to."""
    return text if is_name(text) else as_label(text)


def is_name(text: str) -> bool:
    """Return whether the text is a valid name that is short enough to have a project's name appended."""
    try:
        return len(check_name(text)) <= _MAX_UNSCOPED_LENGTH
    except Refusal:
        return False


def _build_spec(labels: Mapping[str, str], facts: Facts, name: str, tags: list[str]) -> ProgramSpec:
    """Combine the labels with the engine's own settings. Raises Refusal if they conflict."""
    spec = ProgramSpec({ProgramSpec.name: name, ProgramSpec.egress: "deny" if facts.internal else None})
    for key, text in labels.items():
        if key.startswith(_TAG):
            tags += (f"{key.removeprefix(_TAG)}={value}" for value in _split(text))
        elif key == ProgramSpec.egress_allow.option:  # its commas separate ports
            spec.given[ProgramSpec.egress_allow] = [text]
        elif key in _LABELS:
            spec.given[_LABELS[key]] = _split(text) if isinstance(_LABELS[key], Repeated) else text
    if spec.at and facts.expose:
        raise Refusal("with --at, the ports of -p would be opened at gateways: give them as --expose instead")
    return ProgramSpec({**spec.given, ProgramSpec.tags: tags, ProgramSpec.expose: [*spec.expose, *facts.expose]})


def _user_settings(facts: Facts) -> dict[str, str]:
    """Merge the appswitch.* annotations and labels. An empty value counts as unset.

    Raises Refusal if the two conflict, or if a label may come from the image.
    """
    settings, labels = appswitch_keys(facts.annotations), appswitch_keys(facts.labels)
    for key, value in labels.items():
        label = _PREFIX + key[:80]
        maybe_from_image = facts.image_labels is None or facts.image_labels.get(_PREFIX + key) == value
        if not value or (maybe_from_image and key in settings):
            continue
        if facts.image_labels is None:
            raise Refusal(
                f"the label {label} may be the image's, which cannot be read: create the container again, or give "
                "it with --annotation"
            )
        if maybe_from_image:
            raise Refusal(
                f"the image has the label {label}, and an image may not choose its identity: "
                f"give another value{'' if key in _LIFTED_BY_VALUE else f', or none with --label {label}='}"
            )
        if settings.setdefault(key, value) != value:
            raise Refusal(f"{label} has one value as a label and another as an annotation: give only one")
    return {key: value for key, value in settings.items() if value}


def _empty_restrictions(facts: Facts) -> dict[str, str]:
    """Return each restricting label that is empty, with an example of a value that restricts."""
    examples = {_PREFIX + key: example for key, example in _RESTRICTING.items()}
    return {
        label: text for label, text in examples.items() if facts.annotations.get(label, facts.labels.get(label)) == ""
    }


def _check_empty_values(facts: Facts) -> None:
    """Raise Refusal for an empty restriction, unless that is the only way to clear a value of the image."""
    for label, example in _empty_restrictions(facts).items():
        has_lifting_value = label.removeprefix(_PREFIX) in _LIFTED_BY_VALUE
        if has_lifting_value or not (facts.image_labels or {}).get(label):
            raise Refusal(
                f"{label} is empty, so it would restrict nothing: to restrict, write {label}={example}, or else leave "
                "it out"
            )


def empty_value_warnings(facts: Facts) -> list[str]:
    """Return a warning for each restricting label of the image that an empty value clears."""
    return [
        f"{label} is empty, so it restricts nothing: to restrict, write {label}={example}"
        for label, example in _empty_restrictions(facts).items()
    ]


def _split(text: str) -> list[str]:
    return [part.strip() for part in text.split(",")] if text else []


def _parse_ports(text: str, published: Sequence[str]) -> list[str] | None:
    """Parse appswitch.ports and add the published ports. Return None if all ports are open."""
    if text == "all":
        return None
    ports = set(published)
    for part in [] if text == "none" else _split(text):
        number, _, protocol = part.partition("/")
        if whole(number, 1, 65535) is None or protocol not in ("", "tcp", "udp"):
            raise Refusal(f"{_PREFIX}ports takes all, none, or a list such as 80,53/udp, not {text[:80]!r}")
        ports.add(f"{int(number)}/{protocol or 'tcp'}")
    if len(ports) > _MAX_PORTS:
        raise Refusal(f"more than {_MAX_PORTS} single ports cannot be opened: give {_PREFIX}ports=all")
    return sorted(ports)


def flags_to_labels(message: str) -> str:
    """Rewrite the flags of `appswitch run` in an error message as the labels that a container uses instead."""
    return re.sub(rf"--({'|'.join(_KEYS)})\b", rf"{_PREFIX}\1", message).replace("--tag ", _PREFIX + _TAG)
