"""The service table: who listens where, under which name and address. All processes of a switch map it.

`store` has the `Table`, an LMDB environment. `storage` has its transactions, and `codec` its encoding. `claims`,
`records`, `instance_states`, `policy`, `engine_namespaces` and others each manage a part of it. After a write,
`generations` tells readers which cached results are stale, `changes` wakes watchers, and `poke` notifies the router
process.

Plain files beside the database hold the `counters`, the programs' connected sockets (`ends`), and the recent `flows`
and `events` (both are `history` rings). The package touches nothing outside the run directory.
"""
