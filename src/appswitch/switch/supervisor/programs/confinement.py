"""Keeps allow lists (`--egress-allow`) effective: refuses one that cannot hold, and requests that would undo one."""

import socket
from collections.abc import Callable

from appswitch.control import requests
from appswitch.control.errors import SwitchError
from appswitch.control.requests import ControlRequest
from appswitch.linux.isolation import landlock
from appswitch.linux.process import capabilities, procfs
from appswitch.linux.sockets.sockopt import SO_NETNS_COOKIE
from appswitch.linux.sockets.view import view
from appswitch.model.containers.container import Container
from appswitch.model.identity import Refusal
from appswitch.switch import enforcement
from appswitch.switch.registry import Registry
from appswitch.switch.supervisor.control import ControlClient
from appswitch.trap.options import ProgramOptions

#: These change nothing, and reach no further than the cluster.
_READING = (
    *(requests.GetRelease, requests.GetStatus, requests.GetTrustStatus, requests.GetFlowTotals, requests.GetApp),
    *(requests.ListServices, requests.ListMembers, requests.ListDenials, requests.ListReservations),
    *(requests.GetAllowLists, requests.ListFaults),
    *(requests.ListPrograms, requests.Inspect, requests.ResolveTarget, requests.FindHosts, requests.ClusterQuery),
)


def check_enforceable(options: ProgramOptions, container: Container | None, find_gap: Callable[[], str]) -> None:
    """Raise Refusal if the program could connect past its allow list. `find_gap` is `enforcement.gap_for`."""
    if not options.enforces_allow_list or landlock.is_available(landlock.NETWORK_ABI):
        return
    if container is None:
        gap = find_gap()
    else:
        gap = "" if container.guarded else "the cgroup hook that replaces it does not cover this container"
    if gap:
        what = "the network rules of --sandbox" if options.sandbox else "--egress-allow"
        raise Refusal(
            f"{what} cannot be enforced, because {enforcement.describe(gap)}: {enforcement.REMEDY}. --egress deny "
            "holds without both, and --egress-audit records"
        )


def check_direct_dns(options: ProgramOptions, dns_forward: str) -> None:
    """Raise Refusal if the program could send queries past the switch's setting `dns_forward`."""
    if options.direct_dns and dns_forward == "allowed":
        raise Refusal(
            "--direct-dns would let any query leave the host, but the switch has --dns-forward allowed: leave the "
            "option out, or start the switch with --dns-forward auto"
        )


def check_request(registry: Registry, client: ControlClient, request: ControlRequest) -> None:
    """Raise SwitchError if a sandbox or a program with an allow list asks for a change, such as an upgrade."""
    if isinstance(request, _READING) or (isinstance(request, requests.ManagePolicy) and request.action != "apply"):
        return
    entries = registry.attached()
    confined = [entry.diags.queries for entry in entries if entry.options.enforces_allow_list or entry.options.sandbox]
    # An accepted Unix socket is in the network namespace of its client's. A user's program can create another, but only
    # in or below its own user namespace.
    fd = client.sock.fileno()
    if confined and (_namespace(fd) in map(_namespace, confined) or capabilities.is_socket_inside(fd, confined)):
        raise SwitchError(
            "a program with --egress-allow or --sandbox may only read from the switch: run this command outside of it"
        )
    # A request can outlast its program, which is then no longer among the `entries`.
    if client.pid and procfs.is_exiting(client.pid) and _namespace(fd) != _own_namespace():
        raise SwitchError("the program that has sent this request has exited: wait for the reply")


def _own_namespace() -> bytes:
    with socket.socket(socket.AF_UNIX) as sock:
        return _namespace(sock.fileno())


def _namespace(fd: int) -> bytes:
    return view(fd).getsockopt(socket.SOL_SOCKET, SO_NETNS_COOKIE, 8)
