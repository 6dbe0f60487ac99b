"""Lists what `app up` remembers for a folder, and unsets it. Each setting is named after its option."""

import shlex
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from appswitch.app import host_ports
from appswitch.app.copy import data_source, hosts, preparation
from appswitch.app.copy.discovery import Run
from appswitch.app.copy.locate import Locator
from appswitch.app.copy.remembered_commands import link_to
from appswitch.app.file import git_layout, releases, start_command
from appswitch.app.sandbox.store import Confinement
from appswitch.control.errors import SwitchError

NAMES = (
    *("command", "setup", "data-from", "host-ports", "docker", "env-file", "parts"),
    *("sandbox", "read", "write", "hide", "pass-env", "egress-allow", "egress-report", "egress-proxy"),
)
#: What a setting applies to.
ALL_WORKTREES, FOLDER, RUN, HOST = "all worktrees", "this folder", "this run", "this host"


class RememberedValue(NamedTuple):
    """One setting that is remembered. `unset` forgets it, unless `check` objects. Both raise SwitchError."""

    name: str
    value: str
    scope: str
    unset: Callable[[], None]
    check: Callable[[], None] = lambda: None


def remembered(locator: Locator) -> list[RememberedValue]:
    """Return the settings that apply to the application which the command line means. Raises SwitchError."""
    file = locator.find_file(or_ended=True)
    if (folder := file.parent if file else locator.command_folder()) is None:
        raise SwitchError(f"{locator.choices.path} does not exist: give --file an app.toml, a Procfile or their folder")
    if confinement := locator.copies.confinements.of_folder(releases.real(folder), link_to(folder)):
        found = list(_of_sandbox(locator, folder, confinement))
    else:
        found = list(_of_repository(locator, folder))
    return found + (list(_of_run(locator, locator.run())) if file else [])


def _of_repository(locator: Locator, folder: Path) -> Iterator[RememberedValue]:
    settings = locator.copies.settings_of(folder)
    values = settings.read()
    scope = FOLDER if git_layout.repository(folder) == folder else ALL_WORKTREES
    if locator.commands.has(folder):
        shown = start_command.show(locator.commands.read(folder))
        yield RememberedValue("command", shown, scope, partial(locator.commands.write, folder, ()))
    if line := values.setups.get(settings.subfolder):
        yield RememberedValue("setup", line, scope, partial(preparation.store_setup, settings, ""))
    if key := values.data_sources.get(settings.subfolder):
        shown = data_source.shown(locator.copies, key)
        yield RememberedValue("data-from", shown, scope, partial(data_source.store, settings, ""))
    if values.host_ports:
        unset = partial(settings.update, lambda values: values._replace(host_ports=()))
        yield RememberedValue("host-ports", host_ports.listed(values.host_ports), scope, unset)
    if values.docker is not None:
        unset = partial(settings.update, lambda values: values._replace(docker=None))
        yield RememberedValue("docker", "on" if values.docker else "off", scope, unset)


def _of_sandbox(locator: Locator, folder: Path, confinement: Confinement) -> Iterator[RememberedValue]:
    store, real, link = locator.copies.confinements, releases.real(folder), link_to(folder)
    defaults = Confinement(confinement.sandbox)

    def unset(*fields: str) -> None:
        stored = store.read(real, link)  # the same command may have unset another
        own = {field: getattr(defaults, field) for field in fields if field in Confinement._fields}
        lists: dict[str, Any] = {field: () for field in fields if field not in own}
        store.write(stored._replace(sandbox=stored.sandbox._replace(**lists), **own), link)

    def check_is_down() -> None:
        if any(run.origin.is_sandboxed and run.is_live() for run in _runs_in(locator, folder)):
            raise SwitchError("a copy of this folder runs in its sandbox: stop it first, with `appswitch app down`")

    sandbox, password = confinement.sandbox, confinement.password_file
    proxy = confinement.egress_proxy + (f" (its password is in {password})" if password else "")
    shown = (
        ("command", start_command.show(confinement.command), ["command"]),
        ("host-ports", host_ports.listed(confinement.host_ports) if confinement.host_ports else "", ["host_ports"]),
        ("read", shlex.join(sandbox.read), ["read"]),
        ("write", shlex.join(sandbox.write), ["write"]),
        ("hide", shlex.join(sandbox.hide), ["hide"]),
        ("pass-env", shlex.join(sandbox.pass_env), ["pass_env"]),
        ("egress-allow", shlex.join(confinement.egress_allow), ["egress_allow"]),
        ("egress-report", "on" if confinement.egress_report else "", ["egress_report"]),
        ("egress-proxy", proxy, ["egress_proxy", "password_file"]),
    )
    yield from (RememberedValue(name, value, FOLDER, partial(unset, *fields)) for name, value, fields in shown if value)
    # This comes last, because unsetting another would store the sandbox again.
    yield RememberedValue("sandbox", "on", FOLDER, partial(store.remove, real, link), check_is_down)


def _of_run(locator: Locator, run: Run) -> Iterator[RememberedValue]:
    if (files := run.origin.env_files) is not None and run.state.has_runner():
        yield RememberedValue("env-file", shlex.join(files) or "none", RUN, partial(_unset_env_files, locator, run))
    part_set = hosts.part_set(locator.copies, run.state)
    if (keys := part_set.read()) is not None:
        yield RememberedValue("parts", ", ".join(sorted(keys)) or "none", HOST, partial(hosts.forget, locator, run))


def _runs_in(locator: Locator, folder: Path) -> Sequence[Run]:
    return [run for run in locator.copies.runs if locator.commands.first_in(releases.real(folder), [run])]


def _unset_env_files(locator: Locator, run: Run) -> None:
    registry, origin = locator.copies.registry, run.origin
    as_name = "" if origin.has_default_name else run.name
    record = run.record or registry.register(
        run.file, run.name, as_name, run.state.home, is_confined=origin.is_sandboxed
    )
    registry.set_origin(record, run.state.path, origin._replace(file=run.status.file, env_files=None))
