"""Traps another process's system calls, with seccomp or ptrace, and edits its registers.

Start with `seccomp`, which receives and answers the calls of most programs. `ptrace` and `registers` serve the tracers,
and `restarted_call` and `signal_frame` deal with a call that a signal has interrupted.
"""
