"""Decisions about serving one host's programs: their worker, their ports, their queues, and draining them.

`placement` chooses the worker of a new program. When a program with exclusive ports calls bind(), `port_conflicts`
compares its socket with those of the others. `takeover` decides who may serve a listener that was passed to another
program. `accept_queue` detects a slow server, and `draining` selects the programs of `drain` and `stop`.
`landlock_domains` describes the rules for connects that a program has given itself. `signal_handlers` selects the
processes that a signal tracer examines.
"""
