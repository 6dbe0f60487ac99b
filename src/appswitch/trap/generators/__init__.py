"""Trap generators (section 5.1 of the paper): how a program's calls reach the worker, and how they are answered.

`base` has the interface; `seccomp` and `ptrace` implement it, and `trap.tracing.generator` wraps any implementation.
"""
