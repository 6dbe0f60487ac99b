"""`appswitch up` when a switch is running: upgrades it, applies the settings that can change, and refuses the rest."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from importlib import import_module

import appswitch
from appswitch import __version__
from appswitch.cli.main import print_status, warn
from appswitch.cli.options import Values
from appswitch.cli.settings import running
from appswitch.cli.settings.running import RunningSwitch, SettingsDiff
from appswitch.cli.settings.saved import as_flag
from appswitch.cli.settings.sources import Config
from appswitch.control import client
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.control.requests import GetStatus, JoinCluster, ServeMetrics, SyncSettings, UpgradeSwitch
from appswitch.switch.fd_store import EARLIER_FORMATS, FORMAT
from appswitch.switch.membership import SavedOption
from appswitch.switch.settings.spec import CLUSTER_SETTINGS, SETTINGS, ClusterSpec

#: The switch's main modules. They are imported before an upgrade, so that a broken installation fails early.
_MAIN_MODULES = ("switch.daemon", "switch.router.router", "relay.relay", "trap.loop")


def main(values: Values, run_dir: RunDir, config: Config) -> int:
    messages: list[str] = []
    try:
        messages.extend(_apply_changes(values, run_dir, config))
    except SwitchError:
        if messages:
            print_status(" ".join(messages))
        raise
    return print_status(
        " ".join(messages if values.flag("--upgrade") else [f"The switch in {run_dir} is already up.", *messages])
    )


def _apply_changes(values: Values, run_dir: RunDir, config: Config) -> Iterator[str]:
    """Make each change and yield its description. Whatever can be checked is checked before the first change."""
    switch, keep = running.read(run_dir, config), values.flag("--keep-settings")
    if not keep:
        diff = _check(values, switch, config)
        node = {key: text for key, text in config.cluster.request().items() if key != "token"}
        if switch.cluster and node:
            # A switch that is already a member only checks that these match its own.
            client.request(run_dir, JoinCluster(cluster=node))
    if values.flag("--upgrade"):
        yield _upgrade(run_dir)
        switch = running.read(run_dir, config)
        _save(run_dir, switch.options)
        if not keep:
            diff = _check(values, switch, config)
    if keep:
        return
    if "metrics" in (*diff.different, *diff.unknown) and config.metrics:
        client.request(run_dir, ServeMetrics(address=config.metrics))
    if config.metrics:
        yield f"Its metrics are at http://{diff.options['metrics'].values[0]}/metrics."
    is_owner = os.geteuid() in (0, os.stat(run_dir.path).st_uid)
    if is_owner and not switch.old_release and diff.options != switch.options:
        _save(run_dir, diff.options)
    if config.cluster.wants_cluster:
        yield _join(switch, config)
    elif switch.cluster is None:
        warn_of_cluster_flags(values)
    if switch.values.get("gateway") or "true" in switch.values.get("egress-gateway", ()):
        warn_if_no_gateway(run_dir)


def _check(values: Values, switch: RunningSwitch, config: Config) -> SettingsDiff:
    """Compare the settings with the switch's. Raises SwitchError if one differs and needs a restart."""
    diff = running.compare(switch, config, values.all("--reset"))
    applicable = {"metrics"} if config.metrics and not switch.values.get("metrics") else set()
    differences = [
        f"{as_flag(name, wanted)}{_origin(name, config)}, but it has {as_flag(name, switch.values[name])}"
        for name, wanted in diff.different.items()
        if name not in applicable
    ]
    if differences:
        upgrade_hint = "; with --keep-settings it only upgrades" if values.flag("--upgrade") else ""
        advice = "run `appswitch down` (with --force, running programs wait for the next switch)"
        if switch.old_release:
            advice = "stop its programs, run `appswitch down`"
        raise SwitchError(
            f"the running switch cannot change these settings (requested {'; '.join(differences)}): "
            f"{advice}, then repeat this `appswitch up`{upgrade_hint}"
        )
    unknown = [name for name in diff.unknown if name not in applicable]
    if unknown and not values.flag("--upgrade"):
        problem = (
            f"the running switch is version {switch.old_release}, which cannot confirm "
            f"{', '.join(f'--{name}' for name in unknown)}: repeat this as `appswitch up --upgrade`"
        )
        # A plain repeated `up` succeeds: the switch has read the same file.
        plain = not values.flag("--config") and all(config.is_from_file(SETTINGS[name]) for name in unknown)
        if not plain or os.stat(config.file).st_ctime > switch.started:
            raise SwitchError(problem)
        warn(problem)
    return diff


def _origin(name: str, config: Config) -> str:
    """Return " by SOURCE" for an error message, or "" if the setting was given as a flag."""
    source = config.sources[SETTINGS[name]].description
    return "" if source.startswith("flag") else f" by {source}"


def _save(run_dir: RunDir, options: dict[str, SavedOption]) -> None:
    client.request(run_dir, SyncSettings(options=options))


def _join(switch: RunningSwitch, config: Config) -> str:
    """Join the configured cluster if necessary, and return a message that describes the membership."""
    token, cluster = config.cluster.token, switch.cluster
    # Old switches fail if no member answers, which a token in the settings file must not cause.
    may_skip = switch.old_release and config.is_from_file(ClusterSpec.token)
    if cluster is None or (token and (token.label != cluster["label"] or not may_skip)):
        cluster = client.request(switch.run_dir, JoinCluster(cluster=config.cluster.request(), rejoin=True))["result"]
        warn_if_isolated(switch.run_dir)
    return f"This host is {cluster['name']} in the cluster {cluster['label']}. {cluster.get('remark', '')}".rstrip()


def warn_of_cluster_flags(values: Values) -> None:
    """Warn that cluster flags have no effect outside a cluster. Only the file and variables last until a `join`."""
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
        from appswitch.switch.policy import health  # imported late, because it loads parts of the switch

        warn(health.refused_gateway(refusal))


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
        formats=[FORMAT, *EARLIER_FORMATS],
        version=__version__,
    )
    connection = client.connect(run_dir, uid=os.geteuid())
    if connection is None:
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
