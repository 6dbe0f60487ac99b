"""Reads the AppArmor label of a process, and leaves AppSwitch's own profile once that has served its purpose.

The profile (`apparmor.py`) confines nothing, but its name becomes the label of all that the command starts. The
profiles of servers and containers accept signals from the label "unconfined", and not from that name. So only a process
that may still create a user namespace keeps it. native/launcher/apparmor.c does the same for the compiled launcher.
"""

#: Each thread has its own label, and can change only that.
_OWN_LABEL = "/proc/thread-self/attr/apparmor/current"


def is_own_profile(label: str) -> bool:
    """Return whether a label is AppSwitch's profile alone. One that an administrator has made to confine it is not."""
    name, _, mode = label.partition(" ")
    return name.partition("-")[0] == "appswitch" and "/" not in name and mode == "(unconfined)"


def has_own_profile() -> bool:
    """Return whether the calling thread has AppSwitch's profile."""
    return is_own_profile(_read(_OWN_LABEL))


def leave_own_profile() -> None:
    """Make the calling thread and its future children unconfined, if it has AppSwitch's profile."""
    if not has_own_profile():
        return
    try:
        with open(_OWN_LABEL, "wb", buffering=0) as label:
            label.write(b"changeprofile unconfined")
    except OSError:
        pass  # only signals to confined processes suffer, and their denial is reported


def enforced_profile(pid: int) -> str:
    """Return the name of the profile that confines a process, or "" if none does."""
    name, _, mode = _read(f"/proc/{pid}/attr/apparmor/current").rpartition(" ")
    return name if mode in ("(enforce)", "(kill)", "(mixed)") else ""


def _read(path: str) -> str:
    try:
        with open(path, "rb", buffering=0) as label:
            return label.read().decode(errors="replace").strip()
    except OSError:  # AppArmor is not in use, or the process has exited
        return ""
