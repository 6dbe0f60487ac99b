"""The worker process, which answers the trapped network calls of programs. It has one thread, and must never block.

`loop` receives each call from a *generator* (seccomp or ptrace), and passes it to a handler in `calls/`. A connect() is
routed once (`decisions`), and then carried out by one of the `transports/`. A listen() creates a `Listener` and a row
in the service table. `inbound/` accepts connections from other hosts and from outside, and delivers them to listeners.
A call that cannot be answered yet is *parked* in `waiting_calls` until an event resumes it. `worker` holds the state
that all handlers share. An *end* is one side of a connection, with the virtual addresses that its program sees.

A worker may be replaced at any time, so the supervisor and mapped files hold whatever its successor needs. `core` loads
the optional compiled core, which handles the most common calls on the same objects, and calls back into `core_support`.
"""
