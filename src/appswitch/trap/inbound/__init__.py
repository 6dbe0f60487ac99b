"""Accepts connections that arrive at real TCP ports of this host, and delivers them to programs' listeners.

Each service has a `real_port` for other hosts. `arrivals` verifies the identity header of such a connection, and
applies policy. Clients outside AppSwitch come through the ports of `--expose` and of containers (`published_arrivals`,
`engine_ports`), or of `--open` (`opened_ports`, `opened_arrivals`). In every case the program receives the accepted
socket itself, so no data passes through the worker.
"""
