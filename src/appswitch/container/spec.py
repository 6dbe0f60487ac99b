"""A container's OCI configuration (config.json), changed so that `appswitch-init` runs before its program. Pure."""

from __future__ import annotations

import posixpath
from typing import Any

from appswitch.container import profile
from appswitch.model.identity import Refusal

Document = dict[str, Any]

_SETS = ("bounding", "effective", "permitted", "inheritable", "ambient")
#: For a namespace and a filter without no_new_privs; and to give both back.
_LENT = ("CAP_SYS_ADMIN", "CAP_SETPCAP")
#: In the order of their numbers (linux/capability.h).
_CAPABILITIES = """
    CHOWN DAC_OVERRIDE DAC_READ_SEARCH FOWNER FSETID KILL SETGID SETUID SETPCAP LINUX_IMMUTABLE NET_BIND_SERVICE
    NET_BROADCAST NET_ADMIN NET_RAW IPC_LOCK IPC_OWNER SYS_MODULE SYS_RAWIO SYS_CHROOT SYS_PTRACE SYS_PACCT SYS_ADMIN
    SYS_BOOT SYS_NICE SYS_RESOURCE SYS_TIME SYS_TTY_CONFIG MKNOD LEASE AUDIT_WRITE AUDIT_CONTROL SETFCAP MAC_OVERRIDE
    MAC_ADMIN SYSLOG WAKE_ALARM BLOCK_SUSPEND AUDIT_READ PERFMON BPF CHECKPOINT_RESTORE
"""
_HIDDEN = "APPSWITCH_HIDDEN_"
#: Variables that the C library reads before main(): an image must not steer a process that has lent capabilities.
_TO_HIDE = ("LD_", "GLIBC_", "MALLOC_", _HIDDEN)


def network_path(config: Document) -> str | None:
    """The network namespace that it joins; "" if runc makes one, None if it stays in the runtime's."""
    found = [item for item in config["linux"].get("namespaces") or [] if item["type"] == "network"]
    return str(found[0].get("path") or "") if found else None


def with_network(config: Document, path: str) -> Document:
    """The configuration, with another network namespace to join."""
    namespaces = [
        item | {"path": path} if item["type"] == "network" else item for item in config["linux"]["namespaces"]
    ]
    return config | {"linux": config["linux"] | {"namespaces": namespaces}}


def changed(config: Document, first_fd: int, files: list[Document]) -> Document:
    """What runc is to create; `files`: mounts in place of the engine's. Refusal."""
    _check_lending(config)
    replaced = {mount["destination"] for mount in files}
    mounts = [mount for mount in config["mounts"] if mount["destination"] not in replaced]
    linux = config["linux"]
    if linux.get("seccomp"):
        linux = linux | {"seccomp": profile.opened(linux["seccomp"])}
    return config | {"process": with_init(config["process"], first_fd), "mounts": mounts + files, "linux": linux}


def _check_lending(config: Document) -> None:
    """Refusal if a file of the image could run with the lent capabilities."""
    mounts = config.get("mounts") or []
    kinds = {mount.get("type") for mount in mounts if posixpath.normpath(mount["destination"]).strip("/") == "proc"}
    if kinds != {"proc"}:
        raise Refusal("AppSwitch starts a container through its /proc, and this one has none of its own: mount one")
    if (config.get("hooks") or {}).get("startContainer"):
        raise Refusal("a startContainer hook would run with capabilities that are lent to AppSwitch: leave it out")


def with_init(process: Document, first_fd: int) -> Document:
    """The process, begun by `appswitch-init`; `first_fd`: where `init.descriptors` are."""
    sets = process.get("capabilities") or {}
    # In all sets, for only ambient ones outlast the execve(2) of a user who is not root.
    lent = sorted({*_LENT, *(name for kind in _SETS for name in sets.get(kind) or [])})
    return process | {
        "args": [f"/proc/self/fd/{first_fd + 2}", str(first_fd), *process["args"]],
        "env": [_HIDDEN + entry if entry.startswith(_TO_HIDE) else entry for entry in process.get("env") or []],
        "capabilities": dict.fromkeys(_SETS, lent),
    }


def capability_masks(process: Document) -> list[int]:
    """The five sets that the engine has given the process."""
    sets = process.get("capabilities") or {}
    bits = {f"CAP_{name}": 1 << number for number, name in enumerate(_CAPABILITIES.split())}
    return [sum(bits.get(name, 0) for name in set(sets.get(kind) or [])) for kind in _SETS]


def mount_at(config: Document, destination: str) -> Document:
    """What is mounted there; empty if nothing."""
    return next((mount for mount in reversed(config.get("mounts") or []) if mount["destination"] == destination), {})


def file_mount(source: str, destination: str, *, writable: bool = False) -> Document:
    options = ["rbind", "rprivate", "nosuid", "nodev", "noexec", "rw" if writable else "ro"]
    return {"destination": destination, "type": "bind", "source": source, "options": options}
