"""Lets a starting container or exec join the network namespace in which its *siblings* already run.

Each is still a program with a seccomp filter of its own. It gets copies of the descriptors that belong to the
namespace, so that this outlives any one of them. `features/containers/runtime/sharing.py` decides who may share.
"""

import fcntl
import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from appswitch.features.containers.runtime import network, sharing
from appswitch.features.containers.runtime.options import ContainerOptions
from appswitch.launch import confine
from appswitch.linux.isolation import namespace, other_namespace
from appswitch.linux.process import procfs
from appswitch.linux.process.capabilities import SIOCGSKNS
from appswitch.model.containers.container import Container
from appswitch.switch.program_request import check_request
from appswitch.switch.registry import ProgramEntry

#: The kinds of a sibling's descriptors that a joining program gets copies of.
NEEDED = ("device", "acceptors", "dns", "route")


def find_sibling(
    request: Mapping[str, Any], new: Container, running: Sequence[ProgramEntry], default_egress: str
) -> ProgramEntry | None:
    """Return the oldest running container whose namespace the new one may join. Raises Refusal."""
    egress, wanted = request["options"].get("egress", default_egress), check_request(request).options
    for entry in running:
        if entry.container is None or entry.container.is_exec or entry.options.egress != egress:
            continue
        if (entry.options.egress_allow, entry.options.egress_audit) != (wanted.egress_allow, wanted.egress_audit):
            continue
        if entry.options.direct_dns != wanted.direct_dns:
            continue
        if sharing.may_share(request, new, entry.identity, entry.container):
            return entry
    return None


def inherit_limits(options: ContainerOptions, path: str | None, running: Sequence[ProgramEntry]) -> ContainerOptions:
    """Give a container the allow list and `egress` of the one that it joins at `path`, unless it has its own."""
    if not (path and any(entry.options.egress_allow or entry.chose_egress for entry in running)):
        return options
    inode = os.stat(path).st_ino
    first = next((entry for entry in running if namespace.of_socket(entry.engine_socket) == inode), None)
    if first is None or first.container is None or first.container.in_pod:
        return options
    if first.chose_egress and not first.container.plain and first.options.egress != "allow":
        options = options.with_egress(first.options.egress)
    if first.options.egress_allow and not options.request["options"].get("egress_allow"):
        options = options.with_allow_list(first.options.egress_allow, first.options.egress_audit)
    return options


def open_namespace(sibling: ProgramEntry) -> int:
    """Return a descriptor of the sibling's network namespace. Raises OSError."""
    return fcntl.ioctl(sibling.fds["acceptors"][0], SIOCGSKNS)


def has_joined(pid: int, sibling: ProgramEntry) -> bool:
    return Path(f"/proc/{pid}/ns/net").samefile(network.namespace_path(sibling.fds["acceptors"][0]))


def handover(pid: int, listener: int, sibling: ProgramEntry, sysctls: Mapping[str, str]) -> confine.Handover:
    """Apply the sysctls of a process that has joined, and return its descriptors for the switch. Raises OSError."""
    with other_namespace.of_process(pid):
        network.write_sysctls(sysctls)
        diags = confine.diag_sockets()
    device, acceptors, dns, route = (sibling.fds.get(kind, []) for kind in NEEDED)
    fds = {"listener": [listener], "device": device, "acceptors": acceptors, "diags": diags, "dns": dns, "route": route}
    counts = {kind: len(each) for kind, each in fds.items()}
    return confine.Handover([fd for each in fds.values() for fd in each], counts, {"kind": sibling.device})


def has_only_siblings(path: str, running: Sequence[ProgramEntry], *, in_pod: bool) -> bool:
    """Return whether containers run in the engine's network namespace at `path`, and none of them natively."""
    inode = os.stat(path).st_ino
    if not any(namespace.of_socket(entry.engine_socket) == inode for entry in running):
        return False
    mounts = set()
    for pid in procfs.processes():
        if procfs.network_namespace(pid) == inode:
            with suppress(OSError):  # it has exited
                mounts.add(os.stat(f"/proc/{pid}/ns/mnt").st_ino)
    mounts.discard(os.stat("/proc/self/ns/mnt").st_ino)  # the switch's processes enter it for a moment
    return len(mounts) <= in_pod  # a pod has a pause container
