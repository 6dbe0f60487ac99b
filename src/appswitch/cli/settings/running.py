"""Reads the settings of a running switch, and compares them with those given to `up`."""

from __future__ import annotations

import os
import time
from collections.abc import Collection
from typing import Any, NamedTuple

from appswitch.cli.settings import saved, startup
from appswitch.cli.settings.sources import Config
from appswitch.control import capabilities, client
from appswitch.control.paths import RunDir
from appswitch.control.requests import GetStatus, SyncSettings
from appswitch.switch import address_range
from appswitch.switch.membership import SavedOption, saved_options
from appswitch.switch.settings.effective import actual_socket
from appswitch.switch.settings.spec import SETTINGS, SwitchSpec


class RunningSwitch(NamedTuple):
    """The settings of a running switch: its effective `values` by key, and the `options` that it has saved.

    `old_release` and `started` (Unix time) are set only for an old switch, which reveals just some of its settings.
    """

    run_dir: RunDir
    values: dict[str, list[str]]
    options: dict[str, SavedOption]
    cluster: dict[str, Any] | None
    old_release: str = ""
    started: float = 0.0


class SettingsDiff(NamedTuple):
    """The result of `compare`.

    `different` has the requested values that differ, `unknown` the keys that an old switch hides, and `options` is to
    save.
    """

    different: dict[str, list[str]]
    unknown: list[str]
    options: dict[str, SavedOption]


def read(run_dir: RunDir, config: Config) -> RunningSwitch:
    """Ask the switch for its settings. Raises SwitchError if it does not answer."""
    try:
        reply = client.request(run_dir, SyncSettings())["result"]
    except client.Unsupported:
        return _from_status(run_dir, client.request(run_dir, GetStatus())["result"])
    switch = RunningSwitch(run_dir, reply["values"], saved_options(reply["options"] or {}), reply["cluster"])
    return switch if reply["options"] is not None else switch._replace(options=_infer_options(switch, config))


def compare(switch: RunningSwitch, config: Config, reset: Collection[str]) -> SettingsDiff:
    """Compare the settings that were given, dropped or reset. The others never differ."""
    merged = saved.merge(config, switch.options, reset)
    keys = {*merged.options, *merged.dropped, *(SETTINGS if saved.ALL in reset else reset)}
    if "socket-group" in keys:
        keys.add("socket-mode")  # the group implies a mode
    keys -= set(merged.restored)
    wanted = {key: values for key, values in _after_restart(merged.config, switch).items() if key in keys}
    different = {key: values for key, values in wanted.items() if switch.values.get(key, values) != values}
    return SettingsDiff(different, [key for key in wanted if key not in switch.values], merged.options)


def _after_restart(config: Config, switch: RunningSwitch) -> dict[str, list[str]]:
    """Return the values that a new switch would have in place of this one."""
    settings = startup.standalone(config, switch.run_dir, os.geteuid())
    if SwitchSpec.network not in config.given:
        cluster = switch.cluster
        network = (
            address_range.of_cluster(cluster["label"])
            if cluster
            else address_range.first_free(address_range.host_networks())
        )
        settings = settings.with_value(SwitchSpec.network, network)
    return settings.comparable()


def _infer_options(switch: RunningSwitch, config: Config) -> dict[str, SavedOption]:
    """Treat every value that is not the default as given, because 0.1.0 and 0.2.0 did not record their options."""
    defaults = _after_restart(Config({}, config.sources, config.file), switch)
    keys = {key for key, default in defaults.items() if switch.values[key] != default}
    cpus = len(os.sched_getaffinity(0))
    if switch.values["workers"] == [str(1 if cpus <= 2 else min(4, cpus // 2))]:  # the default of those versions
        keys.discard("workers")
    if keys & {"socket-mode", "socket-group"}:
        keys |= {"socket-mode", "socket-group"}  # each changes the other's default
    return {key: SavedOption(tuple(switch.values[key]), config.sources[SETTINGS[key]].origin) for key in sorted(keys)}


def _from_status(run_dir: RunDir, status: dict[str, Any]) -> RunningSwitch:
    """Return what the status of 0.1.0 and 0.2.0 reveals. A feature that is absent has its default settings."""
    values = actual_socket(run_dir)
    if not status["fenced"]:  # a fenced program adds a worker
        values["workers"] = [str(status["workers"])]
    if "range" in status:
        values["range"] = [status["range"]]
    if all(process["role"] != "gateway" for process in status["processes"]):
        values |= {"egress-gateway": ["false"], "gateway": [], "gateway-allow": [], "proxy-protocol": []}
    if "gateways" not in capabilities.from_status(status):
        values["egress"] = ["allow"]
    started = time.time() - status["uptime_s"]
    return RunningSwitch(run_dir, values, {}, status["cluster"], capabilities.release(status), started)
