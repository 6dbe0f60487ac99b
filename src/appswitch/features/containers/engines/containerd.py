"""Plans and verifies a change of containerd's settings, which may be spread over the files that the main one imports.

The *effective* settings are those that `containerd config dump` prints: all files merged with the defaults.

Our runtime is a copy of the default one, with its SystemdCgroup, base_runtime_spec and other options; a new
installation also calls its BinaryName. In containerd 1.x an imported file replaces the whole CRI section, so the
runtime goes into the last file that has one. A change that has no effect is undone.
"""

import glob
import os
import subprocess
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

from appswitch.features.containers.engines import settings
from appswitch.features.containers.engines.settings import ENGINES, NAME, Settings, cri_runtimes
from appswitch.model.identity import Refusal
from appswitch.util.text import saved_text

#: Seconds that containerd may take to print its settings.
_DUMP_TIMEOUT = 60
_MAX_FILES = 1000


class ContainerdPlan(NamedTuple):
    """The new contents of all files of settings, and the default runtime's table, which ours copies."""

    contents: dict[Path, bytes]
    default_runtime: Settings


def read_files(main: Path) -> dict[Path, bytes]:
    """Return the contents of the main file and its imports, in containerd's order. Raises OSError or Refusal."""
    contents: dict[Path, bytes] = {}
    pending = [main]
    while pending and len(contents) < _MAX_FILES:
        path = pending.pop(0)
        if (file := Path(os.path.realpath(path))) in contents or (contents and not file.exists()):
            continue
        contents[file] = file.read_bytes() if file.exists() else b""
        patterns = _parse(file, contents[file]).get("imports")
        for pattern in patterns if isinstance(patterns, list) else ():
            names = glob.glob(str(pattern), root_dir=path.parent, include_hidden=True)
            pending += [path.parent / name for name in sorted(names)]
    return contents


def _parse(file: Path, data: bytes) -> Settings:
    try:
        return settings.parse_toml(saved_text.decode(data))
    except saved_text.NotText as error:
        raise Refusal(f"{file} cannot be changed ({error}): save it as UTF-8") from None
    except ValueError as error:
        raise _unusable(file, error) from None


def _unusable(file: Path, cause: object) -> Refusal:
    return Refusal(f"{file} cannot be changed ({cause}): fix it, then try again")


def effective_settings(program: str, main: Path) -> Settings:
    """Return the settings with which this containerd would start. Raises Refusal if it rejects them."""
    command = [program, "--config", str(main) if main.exists() else os.devnull, "config", "dump"]
    try:
        done = subprocess.run(command, input=b"", capture_output=True, cwd="/", timeout=_DUMP_TIMEOUT)
        if not done.returncode:
            return settings.parse_toml(done.stdout.decode())
        cause = done.stderr.decode(errors="replace").strip().rpartition("\n")[2][:300]
    except (OSError, ValueError, subprocess.TimeoutExpired) as error:
        cause = str(error)
    raise Refusal(f"`{' '.join(command)}` failed ({cause}): fix the settings, or give another containerd")


def plan(main: Path, runtime: str | None, program: str | None) -> ContainerdPlan:
    """Plan to add the runtime, or to remove ours if it is None. `program` is containerd. Raises OSError or Refusal."""
    files = read_files(main)
    contents = {file: _edit(file, data, None) for file, data in files.items()}
    documents = {file: _parse(file, data) for file, data in files.items()}
    if runtime is None:
        for file, data in contents.items():
            if settings.is_default_runtime(documents[file]):
                raise _unusable(file, f"{NAME} is its default_runtime_name")
            if _our_program(file, data):
                raise _unusable(file, f"it has a runtime {NAME} that `container install` did not write")
        return ContainerdPlan(contents, {})
    target = first = next(iter(files))
    effective = effective_settings(program, main) if program else documents[first]
    # In containerd 1.x, whose settings have version 2, each file replaces the earlier ones' whole CRI section.
    if effective.get("version") == 2:
        target = [first, *(file for file in files if settings.has_cri_section(documents[file]))][-1]
    try:
        settings.check_cri_enabled(effective)
        default = settings.default_runtime(effective if program else documents[target])
    except ValueError as error:
        raise _unusable(first, error) from None
    # Another tool, such as NVIDIA's, may have copied our table into its file, without the marks.
    if _our_program(target, contents[target]) != runtime:
        contents[target] = _edit(target, files[target], runtime, default, documents[first].get("version"))
    return ContainerdPlan(contents, default)


def _our_program(file: Path, data: bytes) -> str:
    """Return the program that this file gives our runtime, or ""."""
    with suppress(ValueError, AttributeError):  # a value is not a table
        return settings.runc_of(cri_runtimes(_parse(file, data)).get(NAME, {}))
    return ""


def _edit(
    file: Path, data: bytes, runtime: str | None, default: Settings | None = None, version: object = None
) -> bytes:
    edit = partial(settings.edit_containerd, default=default, version=version)
    try:
        return settings.edited(ENGINES["containerd"]._replace(edit=edit), data, runtime)
    except ValueError as error:
        raise _unusable(file, error) from None


def verify(main: Path, runtime: str, program: str, default_runtime: Settings) -> None:
    """Raise Refusal unless the effective settings have our runtime, as a copy of `default_runtime`."""
    with suppress(ValueError):
        actual = cri_runtimes(effective_settings(program, main)).get(NAME, {})
        if settings.includes(actual, settings.runtime_table(runtime, default_runtime)):
            return
    raise Refusal(
        f"containerd would not have the runtime as it was written, so the change was undone: another file overrides "
        f"it; see `{program} --config {main} config dump`"
    )
