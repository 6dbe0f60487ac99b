"""The supervisor: serves the control socket, writes programs into the table, and restarts the other processes.

Start reading at `supervisor`, which builds the components, starts them from one list, and routes events between them.
`context` is what they share, and `extension` is how a feature takes part. `programs/` follows each program from
registration to exit, `workers/` assigns its worker, and `listeners/` passes its listeners on. `children/` manages
processes, `cluster` talks to the router, and `keeper_link` to the keeper. `shutdown` implements `down`, and `upgrade`
implements `up --upgrade`.

A command sends one of the types in `control/requests.py`. `control` receives it, `control/validation.py` checks the
JSON, and `dispatch` calls the handler that `handlers` or an extension has added for that type.

The supervisor must never block: anything that may be slow runs in a process of its own.
"""
