"""The supervisor's part of applications: the focus, opened ports, and the runner's query.

Start reading at `focus.py`. Several copies of an application may want the same port of the host, and the *focus* says
which one gets it.

When the focus moves, `focus.py` ranks the copies (`model/apps/focus.py`), writes that to the table, and makes browsers
reconnect. `focus_ports.py` moves exposed and forwarded ports between programs.

The same update then lets `program_ports.py` give the remaining ports to the programs of `run --forward`. Both open and
close them with `assigned_ports.py`.

`app_query.py` tells a runner who listens, and `open_request.py` opens and closes a port of a program that already runs.
`idle_ports.py` holds the ports of the parts that are down.
"""
