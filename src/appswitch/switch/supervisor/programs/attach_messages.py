"""Builds the messages that pass a program's descriptors to the relay (UDP and DNS) and a worker (trapped calls)."""

from appswitch.control.channel.messages import AttachDevice, AttachProgram
from appswitch.model.address import unpack
from appswitch.switch.registry import SIGNAL_TRACER, ProgramEntry


def to_relay(entry: ProgramEntry, *, answer: bool) -> AttachDevice:
    """Build the message for the relay, which confirms it if `answer` is set."""
    [device] = entry.fds["device"]
    return AttachDevice(
        number=entry.number,
        kind=entry.device,
        vips=[unpack(entry.identity.vip)],
        device=device,
        dns=entry.fds["dns"],
        diag=entry.diags.relay,
        route=_optional(entry, "route"),
        name=entry.identity.label,
        expected=[(entry.options.linked(wanted.name), unpack(wanted.vip)) for wanted in entry.options.wait_for],
        links=list(entry.options.link.items()),
        outside_links=entry.options.outside_links,
        direct_dns=entry.options.direct_dns,
        identity=entry.identity,
        egress=entry.options.egress,
        egress_allow=entry.options.egress_allow,
        egress_audit=entry.options.egress_audit,
        proxies=entry.options.proxies,
        sandbox=entry.options.sandbox,
        report=_optional(entry, "report"),
        hosts_writer=_optional(entry, "hosts"),
        balance=entry.options.balance,
        weight=entry.options.weight,
        since=entry.since,
        container=entry.container,
        engine=_optional(entry, "engine") if entry.container else None,
        answer=answer,
        may_change_network=entry.may_change_network,
    )


def to_worker(entry: ProgramEntry, *, again: bool) -> AttachProgram:
    """Build the message for a worker. `again` means that another worker has served the program before."""
    return AttachProgram(
        number=entry.number,
        identity=entry.identity,
        options=entry.options.message(),
        again=again,
        listener=entry.listener,
        diag=entry.diags.worker,
        acceptors=entry.fds["acceptors"],
        places=entry.places,
        ports=entry.fds.get("ports", []),
        trace=_optional(entry, "trace"),
        report=_optional(entry, "report"),
        runner=_optional(entry, "runner") if entry.options.health else None,
        container=entry.container,
        engine=_optional(entry, "engine") if entry.container else None,
        hooks=entry.fds.get("hooks", ()),
        fallback=_optional(entry, "fallback"),
        tcp_tables=entry.fds.get("tcp_tables", ()),
        signal_tracer=_optional(entry, SIGNAL_TRACER),
        proxy_password=entry.proxy_password,
        pid=entry.pid,
        calls=_optional(entry, "calls"),
        is_tracing_paused=entry.is_tracing_paused,
        may_change_network=entry.may_change_network,
    )


def _optional(entry: ProgramEntry, kind: str) -> int | None:
    return next(iter(entry.fds.get(kind, ())), None)
