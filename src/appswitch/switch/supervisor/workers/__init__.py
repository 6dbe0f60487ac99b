"""Decides which workers run and which one serves a program, and protects them from programs that stall them.

`worker_pool` places programs. `watchdog` replaces a stalled worker, and `isolation` moves the cause to a worker of its
own. `worker_fds` holds the descriptors that a worker stores for its replacement.
"""
