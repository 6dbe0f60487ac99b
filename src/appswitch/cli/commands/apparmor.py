"""`appswitch apparmor`: installs, removes or prints the AppArmor profile that allows user namespaces."""

import os
import shutil
import subprocess
from functools import partial
from pathlib import Path

from appswitch.cli.main import print_result, print_status
from appswitch.cli.parsing.options import Values
from appswitch.cli.parsing.subcommands import ParentCommand, Subcommand
from appswitch.control.errors import SwitchError
from appswitch.linux.isolation import apparmor

_PROFILE_DIR = Path(apparmor.PROFILE_DIR)


def _perform(action: str, values: Values, args: list[str]) -> int:
    command = apparmor.command_path()
    try:
        text = apparmor.profile(command)
    except ValueError as error:
        raise SwitchError(f"{error}: install AppSwitch in another directory") from None
    if action == "show":
        return print_result(text.rstrip())
    if os.geteuid() != 0:
        root_command = f"{apparmor.install_command().removesuffix('install')}{action}"
        raise SwitchError(f"only root can change AppArmor profiles: run `{root_command}`")
    file = _PROFILE_DIR / apparmor.profile_name(command)
    try:
        return _install(file, text, command) if action == "install" else _remove(file)
    except OSError as error:
        raise SwitchError(f"cannot {action} {file} ({error.strerror}): check that {_PROFILE_DIR} is writable") from None


def _install(file: Path, text: str, command: str) -> int:
    if not apparmor.is_script(command):
        raise SwitchError(f"there is no script {command} to attach a profile to: run this through `appswitch` itself")
    if not (_PROFILE_DIR / "abi/4.0").exists():
        raise SwitchError("AppArmor 4 is not installed, and older versions need no profile: run `appswitch doctor`")
    # Load it first: a file that the parser rejects would make apparmor.service fail at the next boot.
    if error := _run_parser("--replace", text):
        raise SwitchError(f"AppArmor did not load the profile ({error}): check `aa-status`, or run appswitch as root")
    file.write_text(text, encoding="utf-8")
    file.chmod(0o644)
    return print_status(f"Installed and loaded {file}. {command} can now create user namespaces.")


def _remove(file: Path) -> int:
    if not file.exists():
        return print_status(f"{file} is not installed.")
    error = _run_parser("--remove", file.read_text(encoding="utf-8", errors="replace"))
    file.unlink()
    unload_note = f" It could not be unloaded ({error}); a reboot does that." if error else ""
    return print_status(f"Removed {file}.{unload_note}")


def _run_parser(option: str, text: str) -> str:
    """Run apparmor_parser on a profile's text. Return its error message, or "" on success."""
    parser = shutil.which("apparmor_parser", path=f"{os.environ.get('PATH') or os.defpath}:/usr/sbin:/sbin")
    if parser is None:
        return "apparmor_parser is not installed"
    result = subprocess.run([parser, option, "--skip-cache"], input=text.encode(), capture_output=True)
    reason = " ".join(result.stderr.decode(errors="replace").split()) or f"exit code {result.returncode}"
    return reason if result.returncode else ""


_INSTALL = Subcommand(
    "install",
    "",
    "write the profile and load it",
    partial(_perform, "install"),
    f"Write the profile to {_PROFILE_DIR}, and load it. This needs root. The deb does it for you.",
)
_REMOVE = Subcommand(
    "remove",
    "",
    "unload the profile and delete it",
    partial(_perform, "remove"),
    f"Unload the profile, and delete it from {_PROFILE_DIR}. This needs root.",
)
_SHOW = Subcommand(
    "show", "", "print the profile", partial(_perform, "show"), "Print the profile that `install` writes."
)
COMMAND = ParentCommand(
    "apparmor",
    "Install, remove or print the AppArmor profile that lets ordinary users run AppSwitch on Ubuntu 24.04 and later.",
    (_INSTALL, _REMOVE, _SHOW),
    details="""
Ubuntu lets a program use user namespaces only if its profile allows them. This profile applies to the `appswitch`
command that you run it with. Other Python programs stay restricted, and so do the programs of `appswitch run`.""",
)
