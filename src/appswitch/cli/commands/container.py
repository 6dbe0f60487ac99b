"""`appswitch container`: registers AppSwitch's OCI runtime with a container engine, or unregisters it.

The runtime wraps runc, and starts containers under the switch, the per-host daemon.
"""

import difflib
import math
import os
import shlex
import shutil
from functools import partial
from pathlib import Path

from appswitch.cli.ask import ask_own
from appswitch.cli.main import warn
from appswitch.cli.parsing.options import RUN_DIR, Option, UsageError, Values, either
from appswitch.cli.parsing.subcommands import ParentCommand, Subcommand
from appswitch.control import client, paths
from appswitch.control.errors import SwitchError
from appswitch.control.requests import ChangeLocalServices
from appswitch.features.containers import install
from appswitch.features.containers.engines import containerd
from appswitch.features.containers.engines.settings import ENGINES, edited, installed, runc_of
from appswitch.model.identity import Refusal
from appswitch.util.text import saved_text

_DEFAULT_WAIT, _MAX_WAIT = 20, 600
_SCOPED_NOTICE = "Names are scoped by Compose project and Kubernetes namespace, and networks keep containers apart."
_FLAT_NOTICE = (
    "Names are flat: all projects and namespaces share them, across the engine's networks. See --names scoped."
)
_CONTAINERS_FIRST_NOTICE = (
    "On the default bridge, containers' names hide outside names, and `hostname -i` gives a virtual IP. "
    "See --bridge-names outside."
)
_SHARED_SERVICES_NOTICE = (
    "In a cluster, hosts that run a Compose project of the same name share its services. See --service-scope host."
)


def _perform(values: Values, args: list[str], *, adding: bool) -> int:
    [engine] = args
    if engine not in ENGINES:
        raise UsageError(f"unknown engine {engine[:80]!r}: use {either(list(ENGINES))}")
    try:
        _configure_engine(values, engine, adding=adding)
    except Refusal as refusal:
        raise SwitchError(str(refusal)) from None
    except BrokenPipeError:
        raise
    except OSError as error:
        remedy = "run this with sudo" if isinstance(error, PermissionError) else "see --config and --dir"
        raise SwitchError(f"cannot use {error.filename or 'the disk'} ({error.strerror}): {remedy}") from None
    return 0


def _configure_engine(values: Values, name: str, *, adding: bool) -> None:
    """Add the runtime to the settings of the engine `name`, or remove it, and print what has changed."""
    engine = ENGINES[name]
    file = Path(os.path.abspath(values.one("--config") or engine.file))
    folder = Path(os.path.realpath(values.one("--dir") or install.FOLDER))
    runtime = str(folder / install.RUNTIME) if adding else None
    program = _find_containerd(values) if adding and name == "containerd" else None
    try:
        before = containerd.read_files(file) if name == "containerd" else _read_file(file)
        if name == "containerd":
            after, default_runtime = containerd.plan(file, runtime, program)
        else:
            after, default_runtime = {path: edited(engine, data, runtime) for path, data in before.items()}, {}
        previous = next(filter(None, (installed(engine, data) for data in before.values())), None)
    except saved_text.NotText as error:
        raise SwitchError(f"{file} cannot be changed ({error}): save it as UTF-8") from None
    except ValueError as error:
        raise SwitchError(f"{file} cannot be changed ({error}): fix it, then try again") from None
    changed = {path: data for path, data in after.items() if data != before[path]}
    # An existing installation keeps its naming mode (scoped or flat), even if the runtime moves to another folder.
    folders = [folder, Path(previous).parent] if previous else [folder]
    existing = next(filter(install.is_installed, folders), None)
    before_naming = None if existing is None else install.naming_of(existing)
    naming = _wanted_naming(values, before_naming)
    runc = _find_runc(values, runc_of(default_runtime), existing) if adding else ""
    contents = _runtime_files(values, folder, runc, naming) if adding else {}
    if not values.flag("--dry-run"):
        with install.tentatively(contents | changed):
            if program and runtime:
                containerd.verify(file, runtime, program, default_runtime)
    for path, data in changed.items():
        old, new = before[path].decode().splitlines(), data.decode().splitlines()
        print("\n".join(difflib.unified_diff(old, new, str(path), str(path), lineterm="")))
    if not changed:
        print(f"{file} is unchanged.")
    if adding and name == "containerd" and not program:
        warn("containerd is not on the path, so these settings are not verified: give it with --containerd")
    if adding:
        print(_SCOPED_NOTICE if naming.scoped else _FLAT_NOTICE)
        if naming.scoped and not naming.outside_first and name != "containerd":
            print(_CONTAINERS_FIRST_NOTICE)
        if naming.scoped and not naming.local_services and name != "containerd":
            print(_SHARED_SERVICES_NOTICE)
        if before_naming not in (None, naming):
            print("Running containers keep their names until they are restarted.")
    if values.flag("--dry-run"):
        print("Nothing was written (--dry-run).")
        return
    if engine.reload and changed:
        print(f"To reload the engine: sudo {engine.reload}")
    if adding:
        config = f" --config {shlex.quote(str(file))}" if values.one("--config") else ""
        print(f"The runtime is in {folder}. Containers need root's switch: sudo appswitch up")
        print(f"To undo this: sudo appswitch container uninstall {name}{config}")
    else:
        print(f"Remove {folder} when no container uses the runtime any more.")


def _wanted_naming(values: Values, before: install.Naming | None) -> install.Naming:
    """Return what the options choose, or else what is installed, or else the defaults."""

    def is_first(option: str, first: str, second: str, *, default: bool) -> bool:
        if (value := values.one(option)) not in (None, first, second):
            raise UsageError(f"{option} takes {first} or {second}, not {value!r}")
        return default if value is None else value == first

    before = before or install.Naming(scoped=True, outside_first=True, local_services=True)
    return install.Naming(
        is_first("--names", install.SCOPED, install.FLAT, default=before.scoped),
        is_first("--bridge-names", install.OUTSIDE, install.CONTAINERS, default=before.outside_first),
        is_first("--service-scope", install.HOST, install.CLUSTER, default=before.local_services),
    )


def _forget(values: Values, args: list[str]) -> int:
    [name] = args
    result = ask_own(values, ChangeLocalServices(remove=[name]))
    if not result["removed"]:
        raise SwitchError(f"this host has had no Compose service {name[:80]!r}: give its name as SERVICE.PROJECT")
    if result["problem"]:
        raise SwitchError(f"{result['problem']}: make that disk writable")
    print(f"{result['removed'][0]} may now lead to other hosts, unless this host still has a container of it.")
    return 0


def _read_file(file: Path) -> dict[Path, bytes]:
    return {Path(os.path.realpath(file)): file.read_bytes() if file.exists() else b""}


def _find_containerd(values: Values) -> str | None:
    given = values.one("--containerd")
    program = shutil.which(given or "containerd", path=_search_path())
    if given and program is None:
        raise SwitchError(f"{given} is not a program: give containerd's path with --containerd")
    return program and os.path.abspath(program)


def _find_runc(values: Values, engines_choice: str, existing: Path | None) -> str:
    """Return the path of the OCI runtime to call. `engines_choice` is the one that the engine calls by default."""
    path, given = _search_path(), values.one("--runc")
    chosen = shutil.which(engines_choice, path=path) if engines_choice else None
    if chosen and not given and os.path.basename(chosen) != install.RUNTIME:
        if existing is None or install.runc_of(existing) == chosen:
            return os.path.abspath(chosen)
        # Running containers need the runtime that has created them.
        warn(f"the engine's default runtime calls {chosen}: give that with --runc when no container uses ours")
    runc = shutil.which(given or "runc", path=path) or shutil.which(given or "crun", path=path)
    if runc is None or os.path.basename(runc) == install.RUNTIME:
        raise SwitchError("runc is not found: install it or crun, or give its path with --runc")
    return os.path.abspath(runc)


def _search_path() -> str:
    return f"{os.environ.get('PATH') or os.defpath}:/usr/sbin"


def _runtime_files(values: Values, folder: Path, runc: str, naming: install.Naming) -> dict[Path, bytes]:
    """Return the runtime's file contents by path. Raises SwitchError or Refusal."""
    wait = math.ceil(values.seconds("--wait", _DEFAULT_WAIT, _MAX_WAIT)) if values.one("--wait") else _DEFAULT_WAIT
    run_dir = client.run_dir_for(values.one("--run-dir"), os.environ, uid=0)
    paths.check_path(run_dir)
    return install.files(folder, run_dir.control, runc, wait, naming)


_COMMON_OPTIONS = (
    Option("--dry-run", help="show the change, and write nothing"),
    Option("--config", "FILE", "the engine's settings (default: its usual file in /etc)"),
    Option("--dir", "DIR", f"the runtime's folder (default: {install.FOLDER})"),
)
_INSTALL = Subcommand(
    "install",
    "ENGINE",
    "add the runtime to an engine's settings",
    partial(_perform, adding=True),
    "Install the runtime `appswitch`, and add it to the settings of docker, podman or containerd.",
    (
        *_COMMON_OPTIONS,
        Option("--names", "KIND", "scoped (by project and namespace) or flat (default: as installed, or else scoped)"),
        Option(
            "--bridge-names",
            "KIND",
            "outside or containers: whose names win on the default bridge (default: as installed, or else outside)",
        ),
        Option(
            "--service-scope",
            "KIND",
            "host or cluster: where a Compose service of this host may lead (default: as installed, or else host)",
        ),
        Option(
            "--runc", "FILE", "the runc or crun that it calls (default: containerd's default, else runc, else crun)"
        ),
        Option("--containerd", "FILE", "the containerd that reads and verifies its settings (default: on the path)"),
        Option("--wait", "TIME", f"how long a container waits for a switch that is not up (default: {_DEFAULT_WAIT}s)"),
        RUN_DIR,
    ),
    examples=("docker", "containerd --dry-run"),
    details="""
After the engine has read its settings again:

    docker run -d --runtime appswitch --name web nginx""",
)
_UNINSTALL = Subcommand(
    "uninstall",
    "ENGINE",
    "remove the runtime from an engine's settings",
    partial(_perform, adding=False),
    "Remove the runtime `appswitch` from the settings of docker, podman or containerd.",
    _COMMON_OPTIONS,
    examples=("docker",),
    details="The runtime's folder stays, because running containers still need it.",
)
_FORGET = Subcommand(
    "forget",
    "SERVICE.PROJECT",
    "let a Compose service that has moved lead to its new host",
    _forget,
    "Forget that this host has had a Compose service, so that its containers reach that service on other hosts.",
    (RUN_DIR,),
    examples=("db.shop",),
    details="Remove the service's containers from this host first, or the project's next start records it again.",
)
COMMAND = ParentCommand(
    "container",
    "Add the runtime `appswitch` to the settings of docker, podman or containerd, or remove it.",
    (_INSTALL, _UNINSTALL, _FORGET),
    details="Run it as root. It shows what it changes, and keeps all other settings. It does not restart the engine.",
)
