"""The kernel's interfaces, a file for each. Any package may call them; they import no other and decide nothing.

Other processes: `seccomp`, `procmem`, `pidfd`, `procfs`, `ptrace`, `epoll`, `signals`, `capabilities`.
A program's network: `namespace`, `device`, `netlink`, `rules`, `landlock`. The host's: `addresses`, `routes`, `links`.
Sockets: `sockaddr`, `sockopt`, `sock_diag`, `udp_diag`, `ports`. Waiting: `event_loop`, `acceptor`, `timers`,
`timerfd`, `signalfd`.
What this system lacks or refuses: `features`, `probe`, `access`.
"""

import os
import sys

if sys.platform == "linux" and not {"P_PIDFD", "pidfd_open", "memfd_create"} <= vars(os).keys():
    from appswitch.linux import stdlib_gaps

    stdlib_gaps.fill()
