"""The service table: who listens where, under which name and address. All processes of a switch map it.

`store` is the LMDB database, and `codec` its encoding. `claims`, `records`, `instance_states`, `policy`, `sandboxes`
and others each manage a part of it. `writing` and `turns` order the writers. After a write, `generations` tells readers
which cached results are stale, `changes` wakes watchers, and `poke` notifies the router.

Plain files beside the database hold the `counters`, the open connections (`ends`), and the recent `flows` and `events`
(both are `history` rings). The package touches nothing outside the run directory.
"""
