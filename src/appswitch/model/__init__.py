"""Values and decisions that all processes of a switch share. There is no I/O and no clock: callers pass the facts in.

Start with `identity`, which describes a program, and `service`, which is a row of the service table. `virtual_ip`
derives a program's address from its name. Then read `routing.route`, which decides where a connection goes, and
`policy.verdict`, which decides whether it is allowed.

`options/` declares and parses the options of `run`. `serving/` has the decisions about one host's programs, and
`cluster/` those about other hosts. `telemetry/` describes what has happened. `apps/`, `containers/` and `secure/` have
the data and decisions of those features, so that the order of all security checks can be read in this package.
"""
