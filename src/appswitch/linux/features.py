"""The kernel features that AppSwitch uses and a system may lack, and what happens without each.

Tests can disable features by listing them, separated by commas, in APPSWITCH_WITHOUT. `appswitch up` and `appswitch
run` read that variable once at startup. Each wrapper checks `left_out` before it first uses its feature.
"""

ENVIRONMENT = "APPSWITCH_WITHOUT"

NOTIFY, ADDFD_SEND, SYNC_WAKE_UP = "seccomp-notify", "addfd-send", "sync-wake-up"
WAIT_KILLABLE = "wait-killable"
LANDLOCK, PASS_RIGHTS, PIDFD_THREAD = "landlock", "pass-rights", "pidfd-thread"
USER_NAMESPACES, TUN, VETH, VNET, PTRACE = "user-namespaces", "tun", "veth", "vnet", "ptrace"
UDP_OFFLOAD = "udp-offload"
#: The relay's fast path for repeated lookups of outside names (relay/dns/repeats.py).
DNS_REPEATS = "dns-repeats"
ACCESS = "process-access"
SOCKET_GUARD = "socket-guard"
NFTABLES = "nftables"
EPOLL_READER = "epoll-reader"
#: These are not kernel features, but optional C code: of the worker (trap/core.py) and of `run` (launch/launcher.py).
CORE, LAUNCHER = "core", "launcher"
#: Fast paths of the worker (epoll_probe.py and epoll_records.py in trap/inspection/, features/kernel/worker/direct.py).
EPOLL_PROBE, EPOLL_RECORDS = "epoll-probe", "epoll-records"
KERNEL_DIRECT = "kernel-direct"
#: Choosing TCP instead of a costly search for a socket's epolls (trap/inspection/epolls.py).
EPOLL_SKIPS = "epoll-skips"
#: The compiled core's fast path for connects that may fail over (trap/other_hosts/core_placeholders.py).
CORE_PLACEHOLDER = "core-placeholder"
#: Its cache for the checks of a listener's options (native/core/transports/cached_checks.c).
CACHED_CHECKS = "cached-checks"
#: The clients that need no placeholder (trap/inspection/failover_clients.py).
DIRECT_FAILOVER = "direct-failover"
#: Fast paths for datagrams between hosts (relay/other_hosts/). The second builds on the first.
UDP_BATCHES = "udp-batches"
UDP_CORE = "udp-core"
#: The core's direct calls of OpenSSL for those datagrams (peer/header/libcrypto.py).
LIBCRYPTO = "libcrypto"


class Feature:
    """A kernel feature. `since` says what provides it, and `without` what happens in its absence.

    `needed` means that nothing works without it. `guard` means that a hostile program can bypass the switch without
    it, which `up` tells at once. `fix` is the remedy, if that is not a newer kernel. This is no named tuple, because
    `typing` is slow to import.
    """

    def __init__(self, since: str, without: str, *, needed: bool = False, guard: bool = False, fix: str = "") -> None:
        self.since = since
        self.without = without
        self.needed = needed
        self.guard = guard
        self.fix = fix


def refusal(calls: list[str] | tuple[str, ...]) -> str:
    """Return the error message for calls that `linux.process.access` has found to be forbidden."""
    named = f"{', '.join(calls[:-1])} and {calls[-1]}" if calls[1:] else calls[0]
    return (
        f"the switch cannot see what programs ask for, since this system refuses {named}: give the container around "
        "it CAP_SYS_PTRACE (docker run --cap-add SYS_PTRACE) or a seccomp profile that allows that, or start it outside"
    )


PROBE_KILLED = (
    "what the switch needs of the kernel cannot be tested, because the testing process is killed: make the "
    "seccomp profile around it return errors instead, or start it outside"
)
FEATURES = {
    NOTIFY: Feature(
        "Linux 5.5",
        "system calls cannot be trapped: use a kernel with CONFIG_SECCOMP_FILTER, and have a container around this "
        "allow seccomp(2)",
        needed=True,
    ),
    ADDFD_SEND: Feature("Linux 5.14", "connections cannot be handed to programs: use Linux 5.14 or later", needed=True),
    PTRACE: Feature(
        "kernel.yama.ptrace_scope below 3",
        "the switch cannot see what programs ask for: as root, set kernel.yama.ptrace_scope to 2 or less, which "
        "requires a reboot",
        needed=True,
    ),
    ACCESS: Feature(
        "Linux 5.6, and a container or sandbox that allows it",
        refusal(("pidfd_open", "pidfd_getfd", "kcmp", "process_vm_readv", "process_vm_writev")),
        needed=True,
    ),
    USER_NAMESPACES: Feature("Linux 3.8", "only root's programs can be run"),
    LANDLOCK: Feature(
        "Linux 6.7, with landlock among lsm= on the kernel's command line",
        "a hostile program without --egress deny may bypass the switch, unless that is root's and has its cgroup hook",
        guard=True,
    ),
    PASS_RIGHTS: Feature(
        "Linux 6.16",
        "programs may pass descriptors to each other over their connections, unless these are --transport tcp",
    ),
    SYNC_WAKE_UP: Feature("Linux 6.6", "each trapped call takes some 50 µs more"),
    PIDFD_THREAD: Feature("Linux 6.9", "a program whose first thread has exited can no longer connect"),
    TUN: Feature(
        "/dev/net/tun that this user may open",
        "programs get a veth pair instead, and start about 10 ms later",
        fix="as root, run `modprobe tun` and `chmod 0666 /dev/net/tun`; for Docker, add --device /dev/net/tun",
    ),
    UDP_OFFLOAD: Feature(
        "Linux 6.6, for root",
        "a datagram from one program to another takes some 40 µs more, through the relay",
        fix="run the switch and its programs as root with CAP_BPF and CAP_NET_ADMIN, on Linux 6.6 or later",
    ),
}
#: The features that exist only for speed. `make bench WHAT=fast-paths` measures what each of them gains.
FAST_PATHS = (
    CORE,
    CACHED_CHECKS,
    CORE_PLACEHOLDER,
    DIRECT_FAILOVER,
    KERNEL_DIRECT,
    EPOLL_READER,
    EPOLL_RECORDS,
    EPOLL_PROBE,
    EPOLL_SKIPS,
    UDP_OFFLOAD,
    UDP_BATCHES,
    UDP_CORE,
    LIBCRYPTO,
    DNS_REPEATS,
    LAUNCHER,
)
#: Features that can be disabled, but are reported separately or not at all.
_UNREPORTED = frozenset({VETH, VNET, NFTABLES, SOCKET_GUARD, WAIT_KILLABLE, *FAST_PATHS})
_left_out: frozenset[str] = frozenset()


def leave_out(text: str) -> None:
    """Treat the features in this comma-separated list as missing from now on. Raises ValueError for an unknown one."""
    global _left_out
    names = frozenset(name.strip() for name in text.split(",") if name.strip())
    if unknown := sorted(names - FEATURES.keys() - _UNREPORTED):
        known = ", ".join(sorted(_UNREPORTED | FEATURES.keys()))
        raise ValueError(f"{ENVIRONMENT} names {unknown[0]!r}, which is none of {known}")
    _left_out = names


def left_out(name: str) -> bool:
    """Return whether this feature has been disabled in this process."""
    return name in _left_out
