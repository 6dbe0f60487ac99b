"""The service table: who listens where, under which name and address. All processes of a switch map it.

`store` is the table itself, `claims` its names and addresses, `codec` its keys and values. `writing` and `turns` order
the writers, `poke` tells the router of a write, and `generations` tells readers what has changed. `counters` has the
switch's counters, `outcomes` records what became of each connection, and `ends` has the open ones.
It touches files in the run directory and nothing else.
"""
