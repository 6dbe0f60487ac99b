"""The supervisor: serves the control socket, writes programs into the table, and restarts the other processes.

`supervisor` builds the components, starts them from one list, and routes events between them; `context` is what they
share. `control` talks to clients, and `handlers` maps each request to its handler. `programs` follows each program from
registration to exit, and `worker_pool` assigns its worker. `children` and `child` manage processes, `cluster` talks to
the router, and `keeper_link` to the keeper. `shutdown` implements `down`, and `upgrade` implements `up --upgrade`.

The supervisor must never block: anything that may be slow runs in a process of its own.
"""
