"""Values and decisions that all processes share. No I/O and no clock: callers hand in what they know.

`identity` is who a program is, `claims` who holds an address, `service` a row of the table, `node` this host.
For a connection, `resolve` finds the service, `policy` allows or refuses it, `balance` orders its instances, and
`egress` decides about addresses of no service. `program_spec` declares the options of `run`;
`exposure` reads `--expose`, `links` `--link`, and `opening` `--open`, whose HTTP is in `http_host` and `http_errors`.
`address`, `number`, `duration`, `documents`, `packed` and `relay_messages` are formats.
"""
