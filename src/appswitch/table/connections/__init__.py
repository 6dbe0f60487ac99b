"""Tracks the programs' connected sockets, in mapped files that survive a worker.

Start with `ends`. It has the virtual addresses of each socket, from which a worker answers getsockname() and
getpeername(). `end_index` finds the worker that has a socket's record, and `option_sets` has its emulated options.
"""
