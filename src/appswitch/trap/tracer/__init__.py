"""The tracer: a process for each program of the ptrace generator, which does what a seccomp listener would.

It decides nothing. It reports the program's trapped calls to a worker, and carries out that worker's answers.
`process` has its loop, `held_call` controls one stopped thread, and `injection` gives that thread a descriptor.
"""
