"""Implements `run --trace`, which prints a line for each trapped call of one program, like strace(1).

Start reading at `generator`, which wraps that program's generator, so that other programs pay nothing. `formatting`
renders a call. The line is written by `linux/process/sink.py`, which never blocks the worker. The processes that use
ptrace are not here, but in `trap/tracer/`.
"""
