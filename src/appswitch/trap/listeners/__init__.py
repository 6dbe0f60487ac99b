"""Follows a program's listener from listen() until its last descriptor is closed. Start reading at `listeners`.

listen() has put a Unix listener in the place of the program's socket, and a row into the service table. `listeners`
removes the row when the listener is closed. `shared_listeners` keeps it open while another process has the original
socket. `accepting` has the calls that are blocked in accept(). `visible_listeners` lets `lsof` find the process.
`shutdown_watch` notices when the program shuts the listener down. `deferred` retains connections for TCP_DEFER_ACCEPT.
`device_binding` applies the device that a listener is bound to.

A host usually asks the others before it refuses a port that is not in its table yet. It does not ask while it has an
outdated row, so `listen_barrier` delays listen() on a port that was used before, until the other hosts have the new
row.

When a listener is passed to another program, `switch/supervisor/listeners/takeover.py` moves its row and its stored
descriptors, and the new worker recovers it as after a restart. `foreign_listeners` checks accept() on such a listener,
and `orphans` has the files of those that no program has yet.
"""
