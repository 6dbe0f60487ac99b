"""Implements `run --trace`, which prints a line for each trapped call of one program, like strace(1).

Start reading at `generator`, which wraps that program's generator, so that other programs pay nothing. `formatting`
renders a call. The generator sends the line to a process of the program's user, and never blocks the worker. The
processes that use ptrace are not here, but in `trap/tracer/`.
"""
