"""`appswitch up` when a switch is running: upgrades it, applies the settings that can change, and refuses the rest."""

import os
import sys
from collections.abc import Collection, Iterator
from importlib import import_module
from typing import Any, NamedTuple

import appswitch
from appswitch import __version__
from appswitch.cli import readiness
from appswitch.cli.commands.join import membership_message, warn_if_unreachable
from appswitch.cli.main import print_status, warn
from appswitch.cli.parsing.options import Values
from appswitch.cli.settings import saved, startup
from appswitch.cli.settings.sources import Config
from appswitch.cli.which_switch import ALREADY_UP
from appswitch.cluster.router.membership import SavedOption, saved_options
from appswitch.control import client
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.control.requests import GetStatus, JoinCluster, ListMembers, ServeMetrics, SyncSettings, UpgradeSwitch
from appswitch.model.cluster import host_release
from appswitch.switch import address_range
from appswitch.switch.settings.cluster import resolve_membership
from appswitch.switch.settings.spec import CLUSTER_SETTINGS, SETTINGS, SwitchSpec
from appswitch.util import formats, previous_release, release
lazy from appswitch.switch.policy import health

#: The switch's main modules. They are imported before an upgrade, so that a broken installation fails early.
_MAIN_MODULES = ("assembly", "switch.startup", "cluster.router.router", "relay.relay", "trap.loop")


class RunningSwitch(NamedTuple):
    """The settings of a running switch: its effective `values` by key, and the `options` that it has saved."""

    run_dir: RunDir
    values: dict[str, list[str]]
    options: dict[str, SavedOption]
    cluster: dict[str, Any] | None


class SettingsDiff(NamedTuple):
    different: dict[str, list[str]]  # the requested values that differ from the switch's
    options: dict[str, SavedOption]  # what the switch should save for its next start


def apply(values: Values, run_dir: RunDir, config: Config) -> int:
    """Make the changes, and print those that were made even if a later one fails. Return the exit code."""
    messages: list[str] = []
    try:
        messages.extend(_apply_changes(values, run_dir, config))
    except SwitchError:
        if messages:
            print_status(" ".join(messages))
        raise
    if not values.flag("--upgrade"):
        messages.insert(0, f"The switch in {run_dir} {ALREADY_UP}")
    return print_status(" ".join(messages))


def _apply_changes(values: Values, run_dir: RunDir, config: Config) -> Iterator[str]:
    """Make each change and yield its description. Whatever can be checked is checked before the first change."""
    switch, keep_settings = _read_settings(run_dir), values.flag("--keep-settings")
    tunnel = {key: text for key, text in config.cluster.request().items() if key.startswith("tunnel_")}
    if values.flag("--upgrade"):
        _check_cluster_allows_upgrade(run_dir)
    if not keep_settings:
        diff = _check(values, switch, config)
        node = {key: text for key, text in config.cluster.request().items() if key not in ("token", *tunnel)}
        if switch.cluster and node:
            # A switch that is already a member only checks that these match its own.
            client.request(run_dir, JoinCluster(cluster=node))
    if values.flag("--upgrade"):
        yield _upgrade(run_dir)
        switch = _read_settings(run_dir)
        if causes := readiness.await_processes(run_dir):
            raise SwitchError(f"the switch was upgraded, but does not serve fully; {'; '.join(causes)}")
        if not keep_settings:
            diff = _check(values, switch, config)
    if keep_settings:
        return
    if switch.cluster and tunnel:
        client.request(run_dir, JoinCluster(cluster=tunnel))
        yield f"The tunnel's settings are {'in effect' if switch.cluster.get('secure') else 'saved'}."
    if "metrics" in diff.different and config.metrics:
        client.request(run_dir, ServeMetrics(address=config.metrics))
    if config.metrics:
        yield f"Its metrics are at http://{diff.options['metrics'].values[0]}/metrics."
    is_owner = os.geteuid() in (0, os.stat(run_dir.path).st_uid)
    if is_owner and diff.options != switch.options:
        client.request(run_dir, SyncSettings(options=diff.options))
    if config.cluster.wants_cluster:
        yield _join(switch, config)
    elif switch.cluster is None:
        warn_of_cluster_flags(values)
    if switch.values.get("gateway") or "true" in switch.values.get("egress-gateway", ()):
        warn_if_no_gateway(run_dir)


def _read_settings(run_dir: RunDir) -> RunningSwitch:
    """Ask the switch for its settings. Raises SwitchError if it does not answer."""
    reply = client.request(run_dir, SyncSettings())["result"]
    return RunningSwitch(run_dir, reply["values"], saved_options(reply["options"]), reply["cluster"])


def compare(switch: RunningSwitch, config: Config, reset: Collection[str]) -> SettingsDiff:
    """Compare the settings that were given, dropped or reset. The others never differ."""
    merged = saved.merge(config, switch.options, reset)
    keys = {*merged.options, *merged.dropped, *(SETTINGS if saved.ALL in reset else reset)}
    if "socket-group" in keys:
        keys.add("socket-mode")  # the group implies a mode
    keys -= set(merged.restored)
    wanted = {key: values for key, values in _after_restart(merged.config, switch).items() if key in keys}
    different = {key: values for key, values in wanted.items() if switch.values.get(key, values) != values}
    return SettingsDiff(different, merged.options)


def _after_restart(config: Config, switch: RunningSwitch) -> dict[str, list[str]]:
    """Return the values that a new switch would have in place of this one."""
    settings = startup.standalone(config, switch.run_dir, os.geteuid())
    if SwitchSpec.network not in config.given:
        if switch.cluster:
            network = address_range.of_cluster(switch.cluster["label"])
        else:
            network = address_range.first_free(address_range.host_networks())
        settings = settings.with_value(SwitchSpec.network, network)
    return settings.comparable()


def _check(values: Values, switch: RunningSwitch, config: Config) -> SettingsDiff:
    """Compare the settings with the switch's. Raises SwitchError if one differs and needs a restart."""
    diff = compare(switch, config, values.all("--reset"))
    applicable = {"metrics"} if config.metrics and not switch.values.get("metrics") else set()
    differences = [
        f"{saved.as_flag(name, wanted)}{_origin(name, config)}, but it has {saved.as_flag(name, switch.values[name])}"
        for name, wanted in diff.different.items()
        if name not in applicable
    ]
    if differences:
        upgrade_hint = "; with --keep-settings it only upgrades" if values.flag("--upgrade") else ""
        raise SwitchError(
            f"the running switch cannot change these settings (requested {'; '.join(differences)}): "
            "run `appswitch down` (with --force, running programs wait for the next switch), then repeat this "
            f"`appswitch up`{upgrade_hint}"
        )
    return diff


def _origin(name: str, config: Config) -> str:
    """Return " by SOURCE" for an error message, or "" if the setting was given as a flag."""
    source = config.sources[SETTINGS[name]].description
    return "" if source.startswith("flag") else f" by {source}"


def _join(switch: RunningSwitch, config: Config) -> str:
    """Join the configured cluster if necessary, and return a message that describes the membership."""
    token, cluster = config.cluster.token, switch.cluster
    if cluster is None or token:
        request = JoinCluster(cluster=_join_settings(switch, config), rejoin=True)
        cluster = client.request(switch.run_dir, request)["result"]
        warn_if_isolated(switch.run_dir)
        warn_if_unreachable(switch.run_dir)
    return membership_message(cluster, is_new=switch.cluster is None)


def _join_settings(switch: RunningSwitch, config: Config) -> dict[str, str]:
    """Return the settings for a `join` request. They say that a new cluster is secure, which the last release needs."""
    spec = config.cluster
    is_founder = spec.token is None and startup.last_membership(config, switch.run_dir, os.geteuid()) is None
    if is_founder and resolve_membership(spec, None, lambda: "").enrollment:
        return spec.request() | previous_release.SECURE_FOUNDING
    return spec.founding_request()


def warn_of_cluster_flags(values: Values) -> None:
    """Warn that cluster flags have no effect outside a cluster. Unlike the file, they do not apply to a later join."""
    if flags := [setting.name for setting in CLUSTER_SETTINGS if values.flag(setting.name)]:
        warn(
            f"ignoring {', '.join(flags)}, because this switch is not in a cluster: add --join TOKEN or "
            "--node-interface, or pass the same to `appswitch join`"
        )


def warn_if_isolated(run_dir: RunDir) -> None:
    if not client.request(run_dir, GetStatus())["result"].get("policy", {}).get("synced", True):
        warn("this host carries no cluster traffic until it has synced with another member: see `appswitch status`")


def warn_if_no_gateway(run_dir: RunDir) -> None:
    """Warn if the policy refuses this host its gateway role."""
    if refusal := client.request(run_dir, GetStatus())["result"].get("policy", {}).get("gateway_refusal"):
        warn(health.refused_gateway(refusal))


def _check_cluster_allows_upgrade(run_dir: RunDir) -> None:
    """Raise SwitchError if this release would refuse a live member of the running switch's cluster."""
    if refusal := host_release.upgrade_refusal(client.request(run_dir, ListMembers())["result"]):
        raise SwitchError(f"the switch keeps running unchanged, because {refusal}")


def _upgrade(run_dir: RunDir) -> str:
    """Replace the running version with this one. Raises SwitchError if the old one keeps running."""
    try:
        for name in _MAIN_MODULES:
            import_module(f"appswitch.{name}")
    except Exception as error:
        raise SwitchError(
            f"version {__version__} does not work here ({error!r}): the switch in {run_dir} keeps running unchanged"
        ) from None
    request = UpgradeSwitch(
        python=sys.executable,
        path=os.path.dirname(os.path.dirname(os.path.abspath(appswitch.__file__))),
        formats=formats.READABLE_STATES,
        release=release.NUMBER,
        version=__version__,
    )
    if (connection := client.connect(run_dir, uid=os.geteuid())) is None:
        raise SwitchError(f"the switch in {run_dir} has just stopped: try again")
    with connection:
        connection.request(request)
        try:
            connection.wait_closed()
        except TimeoutError:
            raise SwitchError(f"the old version does not stop: see {run_dir.log}") from None
    version = client.request(run_dir, GetStatus())["result"]["version"]
    if version != __version__:
        raise SwitchError(f"version {__version__} died while taking over, and {version} runs again: see {run_dir.log}")
    return f"The switch in {run_dir} now runs version {version}."
