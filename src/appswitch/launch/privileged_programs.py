"""Recognizes programs that need to gain privileges, which an ordinary user's program cannot in its user namespace.

Their own errors suggest a broken installation, so `run`, a part's failure report and `doctor` give the cause and the
way around. The compiled launcher leaves these commands to Python (native/launcher/program.c).
"""

import os
from collections.abc import Iterable, Mapping, Sequence

_AS_ROOT = "`sudo appswitch run -- runuser -u $USER -- CMD`"
SNAP = (
    "snaps cannot start in an ordinary user's program, because snap-confine gains no privileges there: install the "
    f"tool without snap, run a classic snap's own file in /snap/NAME/current, or use {_AS_ROOT}"
)
SUDO = (
    "sudo and su cannot work in an ordinary user's program, because they gain no privileges there: run that step "
    f"outside of AppSwitch, or use {_AS_ROOT}"
)
PODMAN = (
    "rootless Podman cannot work in an ordinary user's program, because it cannot map its users there: start "
    "podman.socket and use `podman --remote`, or use root's Podman after `sudo appswitch container install podman`"
)

_CHANGE_USER = frozenset({"sudo", "sudo-rs", "sudoedit", "su", "doas", "pkexec"})
#: With one of these options, Podman enters no user namespace.
_PODMAN_WITHOUT_NAMESPACE = frozenset({"--remote", "-r", "--url", "--connection", "-c", "--version", "-v", "--help"})
#: What each program prints when it fails for this reason.
_ERRORS = {
    SNAP: (
        "need to run as root or suid",
        "snap-confine has elevated permissions",
        "snap-confine is packaged without necessary permissions",
        "in canonical tools directory",
    ),
    SUDO: (
        "must be owned by uid 0 and have the setuid bit set",
        "flag is set, which prevents sudo from running as root",
        "doas: not installed setuid",
        "pkexec must be setuid root",
        "su: Authentication failure",
    ),
    PODMAN: ("cannot setresgid: Invalid argument", "newuidmap: write to uid_map failed", '/newuidmap": exit status'),
}


def advice_for_command(path: str, arguments: Sequence[str], environment: Mapping[str, str]) -> str | None:
    """Return why the file cannot work with these arguments, or None. A snap's command is a link to `snap`."""
    name, real_name = os.path.basename(path), os.path.basename(os.path.realpath(path))
    if real_name == "snap-confine" or (real_name == "snap" and (name != "snap" or "run" in arguments[:1])):
        return SNAP
    if name in _CHANGE_USER or real_name in _CHANGE_USER:
        return SUDO
    if real_name == "podman" and not _is_podman_client(arguments, environment):
        return PODMAN
    return None


def advice_for_output(lines: Iterable[str]) -> list[str]:
    """Return the explanations for a failed program's last lines, unless those have them already."""
    text = "\n".join(lines)
    return [advice for advice, errors in _ERRORS.items() if advice not in text and any(each in text for each in errors)]


def _is_podman_client(arguments: Sequence[str], environment: Mapping[str, str]) -> bool:
    """Return whether Podman only asks its service, or prints its version or help."""
    if environment.get("CONTAINER_HOST") or environment.get("CONTAINER_CONNECTION"):
        return True
    for argument in arguments:
        if not argument.startswith("-"):  # the subcommand, whose options have other meanings
            break
        if argument.partition("=")[0] in _PODMAN_WITHOUT_NAMESPACE:
            return True
    return False
