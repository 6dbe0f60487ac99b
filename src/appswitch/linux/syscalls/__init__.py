"""Traps another process's system calls, with seccomp or ptrace, and edits its registers."""
