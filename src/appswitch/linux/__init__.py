"""Thin wrappers for the kernel's interfaces, one in each file. They import no other package and make no decisions.

- Inspecting other processes: `seccomp`, `procmem`, `pidfd`, `procfs`, `ptrace`, `epoll`, `capabilities`.
- A program's network: `namespace`, `device`, `netlink`, `rules`, `landlock`. The host's: `addresses`, `routes`.
- Sockets: `sockaddr`, `sockopt`, `sock_diag`, `udp_diag`, `ports`.
- Event loops: `event_loop`, `acceptor`, `timers`, `timerfd`, `signalfd`.
- Detecting what this system lacks or forbids: `features`, `probe`, `access`.
"""

import os
import sys

if sys.platform == "linux" and not {"P_PIDFD", "pidfd_open", "memfd_create"} <= vars(os).keys():
    from appswitch.linux import stdlib_gaps

    stdlib_gaps.fill()
