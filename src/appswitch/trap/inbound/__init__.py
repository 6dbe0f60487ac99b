"""Accepts connections that arrive at TCP ports of this host, and delivers them to programs' listeners.

Other hosts reach each service at a port of its own (`real_port`). `arrivals` verifies their identity header, and
applies policy. Clients outside AppSwitch come through the ports of `--expose` and of containers (`published_arrivals`,
`engine_ports`), or of `--open` (`opened_arrivals`). In every case the program receives the accepted socket itself, so
no data passes through the worker.
"""
