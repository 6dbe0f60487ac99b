"""The tracer: one process for each program of the ptrace generator, which does the work of a seccomp listener.

It makes no decisions. It reports the program's trapped calls to a worker, and applies that worker's answers. `process`
has its loop, and `stops` reads the threads' stops. `held_call` controls one stopped thread, and `injection` installs a
descriptor in that thread. `restarts` hides the signals that the program ignores from the calls in `blocking_calls`.
"""
