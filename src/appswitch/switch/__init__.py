"""The long-running processes of a switch, other than the workers (`trap`), the relay and the gateway.

`daemon` starts the *keeper*, a minimal process that holds copies of all descriptors and state that must survive a crash
(`fd_store`). The keeper forks the *supervisor* (`supervisor/`), which serves the control socket, registers programs
(`registry`) and starts all other processes. Each of the two restarts the other.

`router/` is this host's member of a cluster. `queries/` answers listings, `api/` serves HTTP, and `policy/` stores and
enforces policy versions. `standby/` serves running programs while no switch is up. Commands reach a switch through the
package `control`.
"""
