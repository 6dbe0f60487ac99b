"""The settings of a running switch, and how they differ from those given to `up`."""

from __future__ import annotations

import os
import time
from collections.abc import Collection
from dataclasses import replace
from ipaddress import IPv4Network
from typing import Any, NamedTuple

from appswitch.cli.settings import plan, saved
from appswitch.cli.settings.sources import Settings as Given
from appswitch.control import capabilities, client
from appswitch.control.paths import RunDir
from appswitch.model.virtual_ip import DEFAULT_RANGE
from appswitch.switch import address_range, membership
from appswitch.switch.membership import SavedOption
from appswitch.switch.settings import Settings

_GATEWAY_INGRESS = ("gateway", "gateway-allow", "proxy-protocol")


class Running(NamedTuple):
    """`values`: by option. `old_release` and `started` (Unix time) are set for a switch that reveals only some."""

    run_dir: RunDir
    values: dict[str, list[str]]
    options: dict[str, SavedOption]
    cluster: dict[str, Any] | None
    old_release: str = ""
    started: float = 0.0


class Comparison(NamedTuple):
    """`different` has the requested values. `unknown`: requested options that an old switch does not reveal."""

    different: dict[str, list[str]]
    unknown: list[str]
    options: dict[str, SavedOption]


def read(run_dir: RunDir, given: Given) -> Running:
    """Raises SwitchError if the switch does not answer."""
    try:
        found = client.request(run_dir, {"op": "settings"})["result"]
    except client.Unsupported:
        return _from_status(run_dir, client.request(run_dir, {"op": "status"})["result"])
    options = membership.saved_options(found["options"] or {})
    running = Running(run_dir, found["values"], options, found["cluster"])
    return running if found["options"] is not None else running._replace(options=_inferred(running, given))


def compare(running: Running, given: Given, reset: Collection[str]) -> Comparison:
    """Options that are not mentioned never differ."""
    merged = saved.merge(given, running.options, reset)
    names = {*merged.options, *merged.dropped, *(given.switch_options() if saved.ALL in reset else reset)}
    if "socket-group" in names:
        names.add("socket-mode")  # implied
    names -= set(merged.restored)
    wanted = {name: values for name, values in _effective(merged.settings, running).items() if name in names}
    return Comparison(
        {name: values for name, values in wanted.items() if running.values.get(name, values) != values},
        [name for name in wanted if name not in running.values],
        merged.options,
    )


def _effective(given: Given, running: Running) -> dict[str, list[str]]:
    """The values that a new switch would have."""
    switch = plan.switch(given, running.run_dir, os.geteuid())
    if not plan.has_range(given):
        cluster = running.cluster
        network = address_range.of(cluster["label"]) if cluster else address_range.free(address_range.taken())
        switch = replace(switch, network=network)
    return switch.by_option(given.one("log-level") or "info")


def _inferred(running: Running, given: Given) -> dict[str, SavedOption]:
    """Older versions did not record their options: take every value that is not the default."""
    unset = Given({name: one._replace(values=(), source="default") for name, one in given.found.items()})
    names = {name for name, default in _effective(unset, running).items() if running.values[name] != default}
    if running.values["workers"] == [str(_former_default_workers())]:
        names.discard("workers")
    if names & {"socket-mode", "socket-group"}:
        names |= {"socket-mode", "socket-group"}  # each changes the other's default
    return {name: SavedOption(tuple(running.values[name]), given.origin(name)) for name in sorted(names)}


def _former_default_workers() -> int:
    """Of 0.1.0 and 0.2.0."""
    cpus = len(os.sched_getaffinity(0))
    return 1 if cpus <= 2 else min(4, cpus // 2)


def _from_status(run_dir: RunDir, status: dict[str, Any]) -> Running:
    """What 0.1.0 and 0.2.0 reveal. A feature that is absent has its default settings."""
    network = IPv4Network(status.get("range", DEFAULT_RANGE))
    values = Settings(run_dir, network, status["workers"]).with_actual_socket().by_option("")
    known = ["socket-mode", "socket-group"]
    if not status["fenced"]:  # a fenced program adds a worker
        known.append("workers")
    if "range" in status:
        known.append("range")
    if all(process["role"] != "gateway" for process in status["processes"]):
        known += ["egress-gateway", *_GATEWAY_INGRESS]
    if "gateways" not in capabilities.of(status):
        known.append("egress")
    return Running(
        run_dir,
        {name: values[name] for name in known},
        {},
        status["cluster"],
        old_release=capabilities.release(status),
        started=time.time() - status["uptime_s"],
    )
