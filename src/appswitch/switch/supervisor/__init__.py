"""The supervisor: serves the control socket and starts the worker, the relay and the router again when they die.

`supervisor` puts the parts together and passes events between them; `context` is what they share. `programs` follows
each program from its request to its end, `control` talks to clients, `children` and `child` to processes, `cluster` to
the router, `keeper_link` to the keeper. `worker_pool` gives programs their workers. `shutdown` has `down` and
`up --upgrade`. It writes programs into the table. It must never wait: what may be slow happens in processes of
their own.
"""
