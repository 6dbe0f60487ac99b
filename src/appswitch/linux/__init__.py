"""Thin wrappers for the kernel's interfaces, one in each file. They make no decisions, and know nothing of services.

This is a catalogue, so look a file up when you meet it. To see how a call is trapped and answered, read
`syscalls.seccomp`, then `process.procmem` and `process.pidfd`.

- `syscalls/` traps another process's system calls, and `process/` inspects that process.
- `isolation/` confines a program, `network/` gives it devices and routes, and `firewall/` packet filters.
- `sockets/` has socket addresses and options, and asks the kernel which sockets exist.
- `events/` is the event loop, `bpf/` loads BPF programs, and `host/` describes the machine.

`libc` and `arch` make the calls that Python lacks. `features` lists what a kernel may lack. `storage` writes every file
that must survive a power cut, and `record_log` what must only survive a process. Only this package parses /proc.
"""

import os
import sys

if sys.platform == "linux" and not {"P_PIDFD", "pidfd_open", "memfd_create"} <= vars(os).keys():
    from appswitch.linux import stdlib_gaps

    stdlib_gaps.fill()
