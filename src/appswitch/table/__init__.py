"""The service table: who listens where, under which name and address. All processes of a switch map it.

Start with `store`, which has the `Table`, an LMDB environment. `storage` has its transactions, and `codec` its rows.
Workers and the relay write services, the supervisor programs, and the router the rows of other hosts. After a write,
`generations` tells readers which cached results are stale, and `changes` wakes the processes that watch.

For a connect() or a datagram, `routes` gathers the inputs of `model.routing.route`. An address may stand for a part of
a virtual IP, such as one instance. `redirects` finds that out, and the route is then that to the virtual IP with fewer
instances. If nothing listens at a port of localhost, `own_ports` says whether the program's own copy has ever bound it.
For a DNS query, `names` resolves a name as that client sees it. When a name's last program ends, `holds` keeps it
reserved for a while, and `held_names` resolves it.

`connections/` tracks connected sockets, and `telemetry/` what has happened. `cluster/`, `containers/` and `outside/`
have the data about other hosts, engines and outside names. The package writes nothing outside the run directory.
"""
