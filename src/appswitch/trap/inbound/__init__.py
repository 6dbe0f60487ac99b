"""Accepts connections that arrive at TCP ports of this host, and delivers them to programs' listeners.

Start reading at `arrivals`. Other hosts reach each listener at a *real port* of its own (`real_port`). The client's
worker connects there, and sends a header with the client's identity. `peer/header_reader.py` reads that header,
`peer/header/connection.py` verifies it, and `arrivals` applies policy and puts the connection into the listener's
queue. `full_listeners` notices when that queue is full, and the port then ignores new clients. `header_first` keeps the
kernel from resetting those that already wait at the port.

When a listener closes in a reload, `lingering` keeps its real port open for hosts that lag behind, and `successors`
passes their connections to the listeners that `model/routing/successors.py` picks.

Clients outside AppSwitch come through the ports of `--expose`, or of a program's own network (`published_arrivals`).
Those of `--open` are routed by `features/apps/worker/localhost_routing.py`. Both use `ingress_delivery`. In every case
the program receives the accepted socket itself, so no data passes through the worker.
"""
