"""Inspects and changes processes: their descriptors, memory, epolls, credentials and priority.

To answer a trapped call, a worker reads its arguments with `procmem` and copies its socket with `pidfd`. If it replaces
the socket, `epoll` moves the registrations, and `sleepers` finds the threads that wait for the old one. `procfs` parses
/proc/PID. `program_processes` and `namespace_processes` find the processes of a program, and `signalling` signals them.
`closing` gets rid of a user's file without waiting for its file system.
"""
