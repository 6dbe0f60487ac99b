"""`appswitch app export systemd` and `app exec`: run an application's parts under systemd, without its own runner.

`export` writes a unit for each part (an entry of the application file). Each unit calls `app exec`, which waits for the
part's dependencies and then executes it. A `ONCE` part runs to completion; an `EXTERNAL` one is only waited for.
"""

import grp
import os
import pwd
import re
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from appswitch.app import systemd
from appswitch.app.command import become, run_command
from appswitch.app.copy import data_folders, docker, host_ports, hosts, planning, switches
from appswitch.app.copy.discovery import UserCopies
from appswitch.app.copy.hosts import PartStart
from appswitch.app.copy.locate import Copy, Locator
from appswitch.app.file import procfile, releases
from appswitch.app.file.document import EXTERNAL, ONCE
from appswitch.app.options import of_identity
from appswitch.app.parts import readiness, remote_parts
from appswitch.app.parts.readiness import Observation
from appswitch.app.plan import Part, Plan
from appswitch.app.runner import dependencies, polling
from appswitch.app.store.state import StateDir
from appswitch.cli.autostart import own_command
from appswitch.cli.commands.app import arguments
from appswitch.cli.commands.run import find_or_start_switch
from appswitch.cli.main import print_status, print_stderr
from appswitch.cli.parsing.options import UsageError, Values
from appswitch.control import client, paths
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.linux import storage
from appswitch.model.options.host_ports import show as show_ports
from appswitch.model.options.program_spec import ProgramSpec
from appswitch.util.text.number import whole

_MAX_UNIT_NAME, _MAX_HEADER = 240, 65536
#: The group, created by the packages, whose members may use root's switch.
_GROUP = "appswitch"
#: An exported unit must not shadow a unit of the same name below these folders.
_VENDOR_FOLDERS = ("/usr/local/lib/systemd", "/usr/lib/systemd", "/lib/systemd")


def export(values: Values, args: list[str]) -> int:
    """Write the application's systemd units, and remove those of an earlier export that are no longer needed."""
    if args[:1] != ["systemd"]:
        raise UsageError("the only format is systemd: appswitch app export systemd [--only PART...]")
    if values.flag("--only") and not args[1:]:
        raise UsageError("--only needs the parts that run on this host")
    copy = Locator(arguments.parse(values)).copy_for_units()
    plan, settings = planning.load(copy), _unit_settings(values, copy)
    if plan.sandbox:
        raise SwitchError(
            f"{plan.name} runs in a sandbox, which is stored for you alone, so units could lose it: use `appswitch app "
            "up`, or end the sandbox with `appswitch app up --no-sandbox`"
        )
    if docker.choice_of(copy, plan):
        raise SwitchError(
            f"{plan.name} has its own Docker, which only a runner serves, so units would use other containers: use "
            "`appswitch app up`, or end that with `appswitch app up --no-docker`"
        )
    if settings.user is not None and (ports := host_ports.chosen(copy)):  # that user cannot read our file
        settings = settings._replace(host_ports=show_ports(ports))
    keys = plan.with_host_steps(plan.select(args[1:], with_needs=not values.flag("--only")))
    units, target = systemd.units(plan, keys, settings), f"{plan.name}.target"
    data_folders.check_for_units(plan, keys)
    config = os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")
    folder = Path(values.one("--to") or ("/etc/systemd/system" if settings.is_system else f"{config}/systemd/user"))
    if too_long := next((name for name in units if len(name) > _MAX_UNIT_NAME), None):
        raise SwitchError(f"the unit name {too_long} is too long: shorten the names of the application and its parts")
    try:
        previous = _earlier_export(plan, folder)
        exported = [key for key in keys if systemd.units(plan, [key], settings).keys() - {target} <= previous]
        taken = _check_other_hosts(copy, plan, PartStart(keys, exported, copy.choices.force), settings.user)
        unit_dirs = [folder, *(Path(vendor, "system" if settings.is_system else "user") for vendor in _VENDOR_FOLDERS)]
        for path in (unit_dir / name for name in units for unit_dir in unit_dirs):
            if os.path.lexists(path) and _exported_from(path, plan.name) is None:
                raise SwitchError(f"{path} exists, and is not this application's: choose another name with --as")
        files = [storage.File(str(folder / name), text.encode(), 0o644) for name, text in units.items()]
        storage.write_all(files, 0o755)
        for name in previous - units.keys():
            (folder / name).unlink()
    except OSError as error:
        raise SwitchError(f"cannot write to {folder} ({error.strerror}): choose another folder with --to") from None
    hosts.take_singletons(copy.copies.run_dirs[0], taken)
    for name in units:
        print_status(str(folder / name))
    for name in sorted(previous - units.keys()):
        print_stderr(f"removed {folder / name}")
    # The stop comes first, while systemd still knows the units that were removed.
    steps = [*([f"stop {target}"] if previous else []), "daemon-reload", f"enable --now {target}"]
    systemctl = "systemctl" if settings.is_system else "systemctl --user"
    return print_stderr(f"start it with `{'; '.join(f'{systemctl} {step}' for step in steps)}`")


def _check_other_hosts(copy: Copy, plan: Plan, start: PartStart, user: str | None) -> list[str]:
    """Like `hosts.check_parts`, but accept all parts if no switch answers. Each unit checks again when it starts."""
    run_dir = copy.copies.run_dirs[0]
    try:
        cluster = remote_parts.find(run_dir, plan)
    except SwitchError:
        return []
    is_moving = start.force and bool(cluster.remembered.singletons)
    own = hosts.part_set(copy.copies, StateDir(run_dir, plan.name, copy.copies.homes[0])).read() or ()
    start = start._replace(remembered={*start.remembered, *own}, user=_uid_of(user) if user and is_moving else None)
    return hosts.check_parts(run_dir, plan, start, cluster)


def _uid_of(user: str) -> int:
    """Return the ID for a user's name or number. Raises SwitchError if there is none."""
    try:
        return int(user) if user.isdecimal() else pwd.getpwnam(user).pw_uid
    except KeyError:
        raise SwitchError(
            f"this host has no user {user}, so the units could not start the singletons that --force "
            "takes: create that user first"
        ) from None


def _earlier_export(plan: Plan, folder: Path) -> set[str]:
    """Return the unit names of an earlier export. Raises SwitchError if they are from another existing file."""
    files = {path.name: file for path in folder.glob(f"{plan.name}[-.]*") if (file := _exported_from(path, plan.name))}
    for name, file in sorted(files.items()):
        is_own = file == plan.file or releases.release_of(Path(file).parent, Path(plan.file).parent)
        if not is_own and os.path.lexists(file):
            raise SwitchError(
                f"{folder / name} was exported from {file}: choose another name with --as, or remove those units"
            )
    return set(files)


def _unit_settings(values: Values, copy: Copy) -> systemd.UnitSettings:
    """Describe where the units will run: as system or user units, under which switch, and as which user."""
    user, uid = values.one("--user"), os.geteuid()
    if user is not None and not re.fullmatch(r"\w[\w.-]{0,254}", user, re.ASCII):
        raise UsageError(f"--user takes a user's name or number, not {user[:80]!r}")
    is_system, run_dir = uid == 0 or user is not None, copy.copies.run_dirs[0]
    is_named = copy.copies.is_switch_named
    if is_system and (run_dir.path == paths.SYSTEM_RUN_DIR or not is_named):
        switch, switch_has_unit = ["--switch", "system"], True
    elif run_dir == paths.user_run_dir(os.environ, uid):
        switch, switch_has_unit = ["--switch", "own"], not is_system
    else:  # includes root's switch in user units, where `--switch system` would fail until that switch is up
        switch, switch_has_unit = ["--run-dir", run_dir.path], False
    python, flag, *rest = own_command()  # `rest` is the path of our script, or `-m MODULE`
    command = [os.path.abspath(rest[0])] if len(rest) == 1 and os.access(rest[0], os.X_OK) else [python, flag, *rest]
    group = None
    if user is not None and switch_has_unit:
        with suppress(KeyError):
            group = grp.getgrnam(_GROUP).gr_name
    search_path = os.environ.get("PATH", os.defpath)
    chosen = copy.choices.env_files
    env_files = [] if chosen is None else list(map(str, chosen)) or ["none"]
    return systemd.UnitSettings(command, switch, search_path, is_system, switch_has_unit, user, group, env_files)


def _exported_from(path: Path, name: str) -> str | None:
    """Return the application file that the unit at `path` was exported from, or None if it is not one of `name`."""
    with suppress(OSError), open(path, errors="replace") as file:
        return systemd.exported_from(file.read(_MAX_HEADER), name)
    return None


def exec_part(values: Values, args: list[str]) -> int:
    """Wait for a part's dependencies, then replace this process with the part.

    With --marker, wait for the part itself, then run an idle program whose presence announces that the part is ready.
    """
    copy = Locator(arguments.parse(values)).copy_in_use()
    plan = planning.load(copy)
    keys = plan.select(args[:1])
    if len(keys) != 1:
        raise UsageError(f"{args[0]} is not a single program: name one of {', '.join(plan.select([]))}")
    part, number = plan.parts[keys[0]], whole(values.one("--instance") or "1", 1, 10**6)
    if number is None:
        raise UsageError("--instance takes a number from 1")
    switches.check_not_nested()
    _wait_for_system_switch(values)
    copy.copies.refresh()
    own = [run for run in copy.copies.live_runs() if run.digest == plan.digest]
    plan = docker.of_running(copy, plan, own[0].state if own else None, is_strict=True)
    run_dir = switches.ensure(copy.copies, plan, find_or_start_switch, own)
    host = readiness.observe(run_dir, plan.digest).host_name
    if values.flag("--marker"):
        if part.marker is None:
            raise SwitchError(f"{part.key} no longer needs a marker: export the units again")
        if part.kind != ONCE:
            _wait_for_parts(run_dir, plan, lambda observed: [] if readiness.is_ready_here(part, observed) else [part])
        options = of_identity(part.marker, plan.digest)
        command = ["sleep", "2147483647"]  # forever
    else:
        _wait_for_parts(run_dir, plan, lambda observed: _unmet_needs(run_dir, plan, part, observed))
        cluster = remote_parts.find(run_dir, plan, ask_hosts=part.is_singleton)
        hosts.check_parts(run_dir, plan, PartStart(keys, remembered=keys), cluster)  # its unit has put it here
        options = part.instance_options(number, host)
        if part.opens_any:
            options = options.adding(ProgramSpec.open, str(procfile.expected_port(part.command, part.env["PORT"])))
        command = args[1:] or part.command
    state = own[0].state if own else StateDir(run_dir, plan.name, paths.user_state(os.environ))
    if "INVOCATION_ID" not in os.environ or os.environ.get("SYSTEMD_EXEC_PID", str(os.getpid())) != str(os.getpid()):
        plan = docker.unserved(copy, plan, state)  # only a unit uses the machine's Docker
    launch = plan.launch(options, part.folder, planning.environment_in(plan, state), plan.variables(part, number, host))
    planning.create_folders(plan, keys)
    os.chdir(launch.folder)
    become(run_command(run_dir, launch.options, command), launch.env)


def _wait_for_system_switch(values: Values) -> None:
    """In a user unit, wait for root's switch, because such a unit can neither start it nor be ordered after it."""
    run_dir, uid = paths.explicit_run_dir(values.one("--run-dir"), os.environ), os.geteuid()
    if uid == 0 or run_dir != RunDir(paths.SYSTEM_RUN_DIR) or os.environ.get("SYSTEMD_EXEC_PID") != str(os.getpid()):
        return
    _poll(lambda: "" if client.is_up(RunDir(paths.SYSTEM_RUN_DIR), uid=uid) else "the system's switch")


def _unmet_needs(run_dir: RunDir, plan: Plan, part: Part, observed: Observation) -> list[Part]:
    """Return the dependencies of `part` that are not ready yet."""
    runs = UserCopies(run_dir.path).runs
    rows = next((run.status.parts for run in runs if run.digest == plan.digest and run.state.has_runner()), ())
    return [
        need
        for need in (plan.parts[key] for key in part.needs)
        if not readiness.is_ready_anywhere(need, observed)
        and not dependencies.is_satisfied(need, [row for row in rows if row.key == need.key])
    ]


def _wait_for_parts(run_dir: RunDir, plan: Plan, unmet: Callable[[Observation], list[Part]]) -> None:
    """Poll the switch until `unmet` returns no parts. Raises SwitchError on a name conflict."""

    def pending() -> str:
        try:
            observed = readiness.observe(run_dir, plan.digest, readiness.names_of(plan))
        except client.Disconnected:
            return "the switch"
        if problem := readiness.name_conflict(plan, observed):
            raise SwitchError(problem)
        parts = unmet(observed)
        return ", ".join(
            f"{part.host if part.kind == EXTERNAL else part.key} {readiness.ready_condition(part)}" for part in parts
        )

    _poll(pending)


def _poll(pending: Callable[[], str]) -> None:
    """Poll until `pending` returns "". Otherwise it describes what is awaited, which is printed when it changes."""
    started_at, reported = time.monotonic(), ""
    while text := pending():
        if text != reported:
            reported = text
            print_stderr(f"waiting for {text}")
        time.sleep(polling.poll_interval(time.monotonic() - started_at))
