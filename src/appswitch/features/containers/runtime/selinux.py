"""Adds a hint about SELinux to the error message when a container that SELinux confines fails to start."""

from pathlib import Path

from appswitch.features.containers.runtime.spec import Document

ENFORCE = Path("/sys/fs/selinux/enforce")
_HINT = (
    "SELinux is enforcing, and its container policy does not allow the descriptors and files that AppSwitch passes "
    "in: run the container with --security-opt label=disable (a pod: with the SELinux type spc_t), or with runc"
)


def with_hint(config: Document, message: str) -> str:
    """Return the error message, prefixed with the cause and the remedy if SELinux confines this container."""
    label = (config.get("process") or {}).get("selinuxLabel")
    try:
        is_confined = label and ":spc_t:" not in label and ENFORCE.read_bytes().strip() == b"1"
    except OSError:
        return message
    return f"{_HINT}. The error was: {message}" if is_confined else message  # hint first: long errors are truncated
