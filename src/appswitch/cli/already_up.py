"""`appswitch up` when a switch is running: upgrade it, apply what can change while it runs, and refuse the rest."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from dataclasses import replace
from importlib import import_module

import appswitch
from appswitch import __version__
from appswitch.cli.main import tell, warn
from appswitch.cli.options import Values
from appswitch.cli.settings import plan
from appswitch.cli.settings import running as running_settings
from appswitch.cli.settings.running import Comparison, Running
from appswitch.cli.settings.saved import shown
from appswitch.cli.settings.sources import NODE_OPTIONS, Settings
from appswitch.cluster import token
from appswitch.control import client
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.switch.fd_store import EARLIER, FORMAT
from appswitch.switch.membership import SavedOption

#: What a switch consists of: an upgrade must not find out too late that one of these cannot be imported.
_NEEDED = ("switch.daemon", "switch.router.router", "relay.relay", "trap.loop")


def main(values: Values, run_dir: RunDir, given: Settings) -> int:
    done: list[str] = []
    try:
        done.extend(_steps(values, run_dir, given))
    except SwitchError:
        if done:
            tell(" ".join(done))
        raise
    return tell(" ".join(done if values.flag("--upgrade") else [f"The switch in {run_dir} is already up.", *done]))


def _steps(values: Values, run_dir: RunDir, given: Settings) -> Iterator[str]:
    """Yields a sentence for each change. All that can be checked is checked before the first."""
    running, keep = running_settings.read(run_dir, given), values.flag("--keep-settings")
    if not keep:
        comparison = _check(values, running, given)
        if running.cluster and (node := replace(given.wish(), token=None)):
            client.request(run_dir, {"op": "join", "cluster": node.document()})  # a member only compares them
    if values.flag("--upgrade"):
        yield _upgrade(run_dir)
        running = running_settings.read(run_dir, given)
        _save(run_dir, running.options)
        if not keep:
            comparison = _check(values, running, given)
    if keep:
        return
    if "metrics" in (*comparison.different, *comparison.unknown) and given.one("metrics"):
        client.request(run_dir, {"op": "metrics", "address": given.one("metrics")})
    if given.one("metrics"):
        yield f"Its metrics are at http://{comparison.options['metrics'].values[0]}/metrics."
    is_owner = os.geteuid() in (0, os.stat(run_dir.path).st_uid)
    if is_owner and not running.old_release and comparison.options != running.options:
        _save(run_dir, comparison.options)
    if plan.is_for_a_cluster(given.wish()):
        yield _join(running, given)
    elif running.cluster is None:
        warn_of_cluster_flags(values)
    if running.values.get("gateway") or "true" in running.values.get("egress-gateway", ()):
        warn_if_no_gateway(run_dir)


def _check(values: Values, running: Running, given: Settings) -> Comparison:
    """Raises SwitchError if a setting is not in effect, and cannot be applied without a restart."""
    found = running_settings.compare(running, given, values.all("--reset"))
    applicable = {"metrics"} if given.one("metrics") and not running.values.get("metrics") else set()
    differences = [
        f"{shown(name, wanted)}{_origin(name, given)}, but it has {shown(name, running.values[name])}"
        for name, wanted in found.different.items()
        if name not in applicable
    ]
    if differences:
        other = "; with --keep-settings it only upgrades" if values.flag("--upgrade") else ""
        down = "run `appswitch down` (with --force, running programs wait for the next switch)"
        if running.old_release:
            down = "stop its programs, run `appswitch down`"
        raise SwitchError(
            f"the running switch cannot change these settings (requested {'; '.join(differences)}): "
            f"{down}, then repeat this `appswitch up`{other}"
        )
    unknown = [name for name in found.unknown if name not in applicable]
    if unknown and not values.flag("--upgrade"):
        problem = (
            f"the running switch is version {running.old_release}, which cannot confirm "
            f"{', '.join(f'--{name}' for name in unknown)}: repeat this as `appswitch up --upgrade`"
        )
        # A plain repeated `up` succeeds: the switch has read the same file.
        plain = not values.flag("--config") and all(map(given.is_from_file, unknown))
        if not plain or os.stat(given.file).st_ctime > running.started:
            raise SwitchError(problem)
        warn(problem)
    return found


def _origin(name: str, given: Settings) -> str:
    source = given.found[name].source
    return "" if source.startswith("flag") else f" by {source}"


def _save(run_dir: RunDir, options: dict[str, SavedOption]) -> None:
    client.request(run_dir, {"op": "settings", "options": options})


def _join(running: Running, given: Settings) -> str:
    wish, found = given.wish(), running.cluster
    is_member = found is not None and (wish.token is None or token.decode(wish.token).label == found["label"])
    # Old switches fail if no member answers, which a token in the settings file must not cause.
    if found is None or not is_member or (wish.token and not (running.old_release and given.is_from_file("join"))):
        found = client.request(running.run_dir, {"op": "join", "cluster": wish.document(), "rejoin": True})["result"]
        warn_if_isolated(running.run_dir)
    return f"This host is {found['name']} in the cluster {found['label']}. {found.get('remark', '')}".rstrip()


def warn_of_cluster_flags(values: Values) -> None:
    """For a switch outside a cluster. Unlike the file and the environment, flags are gone by the time of a `join`."""
    if flags := [option.name for option in NODE_OPTIONS if values.flag(option.name)]:
        warn(
            f"ignoring {', '.join(flags)}, because this switch is not in a cluster: add --join TOKEN or "
            "--node-interface, or pass the same to `appswitch join`"
        )


def warn_if_isolated(run_dir: RunDir) -> None:
    if not client.request(run_dir, {"op": "status"})["result"].get("policy", {}).get("synced", True):
        warn("this host carries no cluster traffic until it has synced with another member: see `appswitch status`")


def warn_if_no_gateway(run_dir: RunDir) -> None:
    """For a switch that has a gateway role."""
    if refusal := client.request(run_dir, {"op": "status"})["result"].get("policy", {}).get("gateway_refusal"):
        from appswitch.switch.policy import health  # it loads parts of the switch

        warn(health.refused_gateway(refusal))


def _upgrade(run_dir: RunDir) -> str:
    """Have this version replace the one that is up."""
    try:
        for name in _NEEDED:
            import_module(f"..{name}", __package__)
    except Exception as error:
        raise SwitchError(
            f"version {__version__} does not work here ({error!r}): the switch in {run_dir} keeps running unchanged"
        ) from None
    request = {
        "op": "upgrade",
        "python": sys.executable,
        "path": os.path.dirname(os.path.dirname(os.path.abspath(appswitch.__file__))),
        "formats": [FORMAT, *EARLIER],
        "version": __version__,
    }
    connection = client.connect(run_dir, uid=os.geteuid())
    if connection is None:
        raise SwitchError(f"the switch in {run_dir} has just stopped: try again")
    with connection:
        connection.request(request)
        try:
            connection.wait_end()
        except TimeoutError:
            raise SwitchError(f"the old version does not stop: see {run_dir.log}") from None
    found = client.request(run_dir, {"op": "status"})["result"]["version"]
    if found != __version__:
        raise SwitchError(f"version {__version__} died while taking over, and {found} runs again: see {run_dir.log}")
    return f"The switch in {run_dir} now runs version {found}."
