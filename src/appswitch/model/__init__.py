"""Values and decisions that all processes of a switch share. There is no I/O and no clock: callers pass the facts in.

`identity` describes a program, `virtual_ip` assigns its address, `service` is a row of the service table, and
`states` has that row's states. `program_spec` declares the options of `run`, of which `exposure`, `publication`,
`opening`, `links` and `health` parse one each. `routing/` decides where a connection goes, `policy/` whether it is
allowed, and `containers/` covers container networks. `flow`, `event` and `traffic` describe what happened.
"""
