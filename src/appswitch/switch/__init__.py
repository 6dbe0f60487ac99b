"""Starts a switch and keeps its processes running, answers commands, and serves the HTTP API.

`startup` starts the *keeper*, a minimal process that holds copies of all descriptors and state that must survive a
crash (`fd_store`). The keeper forks the *supervisor* (`supervisor/`), which serves the control socket, registers
programs (`registry`) and starts all other processes. `features` has the places at which features attach to them.

When the supervisor dies, `keeper` forks another. A dead keeper is executed anew by `supervisor/keeper_link.py`, as in
an upgrade (`supervisor/upgrade.py`); both enter at `daemon`. `backoff` detects crash loops. When the whole switch was
killed, the next one finds the programs that it has left (`unserved_programs`).

`queries/` answers listings, `api/` serves HTTP, `policy/` stores and enforces policy versions, and `settings/` declares
those of `up`. `standby/` serves running programs while no switch is up. Commands reach a switch through the package
`control`.
"""
