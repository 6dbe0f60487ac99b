"""Modifies a container's OCI configuration (config.json), so that our helper `appswitch-init` runs in it first."""

import posixpath
from typing import Any

from appswitch.features.containers.runtime import profile
from appswitch.model.identity import Refusal

Document = dict[str, Any]

_CAPABILITY_SETS = ("bounding", "effective", "permitted", "inheritable", "ambient")
#: Capabilities lent to `appswitch-init`. It needs the first to create a namespace and to install a filter without
#: no_new_privs, and the second to drop both afterwards.
_LENT_CAPABILITIES = ("CAP_SYS_ADMIN", "CAP_SETPCAP")
#: The capabilities in numeric order (linux/capability.h).
_CAPABILITIES = """
    CHOWN DAC_OVERRIDE DAC_READ_SEARCH FOWNER FSETID KILL SETGID SETUID SETPCAP LINUX_IMMUTABLE NET_BIND_SERVICE
    NET_BROADCAST NET_ADMIN NET_RAW IPC_LOCK IPC_OWNER SYS_MODULE SYS_RAWIO SYS_CHROOT SYS_PTRACE SYS_PACCT SYS_ADMIN
    SYS_BOOT SYS_NICE SYS_RESOURCE SYS_TIME SYS_TTY_CONFIG MKNOD LEASE AUDIT_WRITE AUDIT_CONTROL SETFCAP MAC_OVERRIDE
    MAC_ADMIN SYSLOG WAKE_ALARM BLOCK_SUSPEND AUDIT_READ PERFMON BPF CHECKPOINT_RESTORE
"""
_HIDDEN_PREFIX = "APPSWITCH_HIDDEN_"
#: The C library reads these variables before main(). They are hidden behind a prefix, so that an image cannot control a
#: process that has the lent capabilities.
_PREFIXES_TO_HIDE = ("LD_", "GLIBC_", "MALLOC_", _HIDDEN_PREFIX)


def network_path(config: Document) -> str | None:
    """Return the path of the network namespace to join: "" if runc creates one, None if it stays in the runtime's."""
    namespaces = [item for item in config["linux"].get("namespaces") or [] if item["type"] == "network"]
    return str(namespaces[0].get("path") or "") if namespaces else None


def has_own_processes(config: Document) -> bool:
    """Return whether runc creates a PID namespace for the container."""
    return any(item["type"] == "pid" and not item.get("path") for item in config["linux"].get("namespaces") or [])


def with_network(config: Document, path: str) -> Document:
    """Return the configuration with another network namespace to join."""
    linux = config["linux"]
    namespaces = [item | {"path": path} if item["type"] == "network" else item for item in linux["namespaces"]]
    return config | {"linux": linux | {"namespaces": namespaces}}


def for_runc(config: Document, first_fd: int, files: list[Document]) -> Document:
    """Return the configuration to pass to runc. The mounts in `files` replace the engine's. Raises Refusal."""
    _check_lending(config)
    replaced = {mount["destination"] for mount in files}
    mounts = [mount for mount in config["mounts"] if mount["destination"] not in replaced]
    linux = config["linux"]
    if linux.get("seccomp"):
        linux = linux | {"seccomp": profile.allow_marked_calls(linux["seccomp"])}
    return config | {"process": with_init(config["process"], first_fd), "mounts": mounts + files, "linux": linux}


def _check_lending(config: Document) -> None:
    """Raise Refusal if a file from the image could run with the lent capabilities."""
    mounts = config.get("mounts") or []
    kinds = {mount.get("type") for mount in mounts if posixpath.normpath(mount["destination"]).strip("/") == "proc"}
    if kinds != {"proc"}:
        raise Refusal("AppSwitch starts a container through its /proc, and this one has none of its own: mount one")
    if (config.get("hooks") or {}).get("startContainer"):
        raise Refusal("a startContainer hook would run with capabilities that are lent to AppSwitch: leave it out")


def with_init(process: Document, first_fd: int) -> Document:
    """Return the process wrapped in `appswitch-init`. Its executable is the third descriptor from `first_fd`."""
    sets = process.get("capabilities") or {}
    # Add them to all sets, because only ambient capabilities survive execve(2) for users other than root.
    lent = sorted({*_LENT_CAPABILITIES, *(name for kind in _CAPABILITY_SETS for name in sets.get(kind) or [])})
    environment = process.get("env") or []
    return process | {
        "args": [f"/proc/self/fd/{first_fd + 2}", str(first_fd), *process["args"]],
        "env": [_HIDDEN_PREFIX + entry if entry.startswith(_PREFIXES_TO_HIDE) else entry for entry in environment],
        "capabilities": dict.fromkeys(_CAPABILITY_SETS, lent),
    }


def capability_masks(process: Document) -> list[int]:
    """Return the five capability sets that the engine has given the process, as bit masks."""
    sets = process.get("capabilities") or {}
    bits = {f"CAP_{name}": 1 << number for number, name in enumerate(_CAPABILITIES.split())}
    return [sum(bits.get(name, 0) for name in set(sets.get(kind) or [])) for kind in _CAPABILITY_SETS]


def mount_at(config: Document, destination: str) -> Document:
    """Return the mount at this destination, or {} if there is none."""
    return next((mount for mount in reversed(config.get("mounts") or []) if mount["destination"] == destination), {})


def file_mount(source: str, destination: str, *, writable: bool = False) -> Document:
    options = ["rbind", "rprivate", "nosuid", "nodev", "noexec", "rw" if writable else "ro"]
    return {"destination": destination, "type": "bind", "source": source, "options": options}


def environment(process: Document) -> dict[str, str]:
    """Return the variables of a container's process."""
    entries = (entry.partition("=") for entry in process.get("env") or ())
    return {name: value for name, _, value in entries}
