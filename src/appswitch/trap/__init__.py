"""A worker: receives the trapped calls of programs and answers them. One thread, which must never wait.

`loop` receives; `calls/` has a file for each kind of call, `transports/` one for each way to connect; `worker` is what
they share. `listeners` follows programs' listeners, `arrivals` checks connections of other hosts, `published_arrivals`
takes those from outside, and `opened_arrivals` routes those of `--open` by their Host header. A call that cannot be
answered yet is kept in `waiting_calls`.
`core` loads the compiled core, which answers the commonest calls on the same objects; `core_support` is what it calls.
It writes services into the table, and tells the supervisor what must outlive it.
"""
