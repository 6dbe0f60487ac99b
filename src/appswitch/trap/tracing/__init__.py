"""Implements `run --trace`, which prints a line for each trapped call of one program, like strace(1).

`generator` wraps that program's generator, so other programs pay nothing. `formatting` renders a call, and `sink`
writes the line without ever blocking the worker.
"""
